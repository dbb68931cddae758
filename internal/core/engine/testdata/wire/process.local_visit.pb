b
txn_idkey