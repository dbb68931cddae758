
key 
value
concernkeyvaluetxn_id (08BbeforeJ
typetopicvalue