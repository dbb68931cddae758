
&
valuemessage
kv (08