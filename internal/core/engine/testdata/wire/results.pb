
$
valuemessage
kv (0