2ƒ
scheduleid"member(08Btxn_idJmessage
kvRD
namecron	time_zone"method*


kv2
time_field:missedBjobX