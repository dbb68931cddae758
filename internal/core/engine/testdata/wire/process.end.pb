J
txn_id