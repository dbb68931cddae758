
txn_id 