package costsv1

import _ "embed"

// Tables is the SQL that creates the generated tables.
//
//go:embed costs.rkcy.sql
var Tables string
