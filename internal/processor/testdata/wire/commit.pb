
 topics key"value*
keyvalue0" key"value*
keyvalue0* key"value*
keyvalue02 key"value*
keyvalue0