*

txn_id