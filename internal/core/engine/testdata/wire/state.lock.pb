
S
txn_id"key(2
value(8@JbeforeR
typetopicvalueX`j
nametxn