package bankv1

import _ "embed"

// Tables is the SQL that creates the generated tables.
//
//go:embed bank.rkcy.sql
var Tables string
