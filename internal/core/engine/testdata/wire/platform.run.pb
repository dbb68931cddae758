2|
scheduleid"member(08Btxn_idJmessage
kvR?
namecron	time_zone"method*


kv2
time_field:missed