É
nameenvironmentU
name (0: (2B

nameJindex_ofRindex_layoutXx¢
visibility (0:storage_targets@Jidempotency_coordinatorR?
namecron	time_zone"method*


kv2
time_field:missedZ#
nametopicmethod"format*fromr
caller (0z
name	retentionˆ’log_id˜ÀÈàø€ "author*reason08B
kv