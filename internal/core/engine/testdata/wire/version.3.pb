´
nameenvironmentH
name (0: (2B

nameJindex_ofRindex_layoutXx (0:storage_targets@Jidempotency_coordinatorR?
namecron	time_zone"method*


kv2
time_field:missedZ#
nametopicmethod"format*fromr
caller (z
name	retentionˆ’log_id˜ÀÈà"author*reason08B
kv