
 topics"key"value*
keyvalue08""key"value*
keyvalue08*"key"value*
keyvalue082"key"value*
keyvalue08x