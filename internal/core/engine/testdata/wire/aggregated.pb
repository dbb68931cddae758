z
keyvalue
keyvalue (