–
nameenvironmentS
name(0: (2B

nameJindex_ofRindex_layoutXx¢
visibility(:storage_targets@Jidempotency_coordinatorRD
namecron	time_zone"method*


kv2
time_field:missedBjobZ#
nametopicmethod"format*fromr
caller 0z
name	retentionˆ’log_id˜ÀÈàšS
name(0: (2B

nameJindex_ofRindex_layoutXx¢
visibility"author*reason8B
kv