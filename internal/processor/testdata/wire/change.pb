
key 
value
concernkeyvaluetxn_id (08Bbefore