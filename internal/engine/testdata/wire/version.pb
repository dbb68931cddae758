ˆ
nameenvironment3
name (0: *primary2B

name (0:storage_targets@Jidempotency_coordinatorR?
namecron	time_zone"method*


kv2
time_field:missedZ#
nametopicmethod"format*fromr
caller z
name	retentionˆ"author*reason0