
G
valuemessage
kv (08Berror"key(J
nametxn