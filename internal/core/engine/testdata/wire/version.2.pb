ê
nameenvironment,
name (0: (2B

name (0:storage_targets@Jidempotency_coordinatorR?
namecron	time_zone"method*


kv2
time_field:missedZ#
nametopicmethod"format*fromr
caller z
name	retentionàílog_idò¿"author*reason08B
kv