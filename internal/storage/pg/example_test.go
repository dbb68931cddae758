package pg_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
)

// This example prints the table that a mapping needs.
func ExampleSchema() {
	fmt.Print(pg.Schema(account.AccountMapping()))
	// Output:
	// CREATE TABLE account (
	//     id           text        PRIMARY KEY COLLATE "C",
	//     balance      bigint      NOT NULL,
	//     rkcy_version bigint      NOT NULL,
	//     rkcy_time    timestamptz NOT NULL
	// ) WITH (fillfactor = 85);
}

// This example hides the password in a DSN for logging.
func ExampleRedact() {
	fmt.Println(pgclient.Redact("postgres://bank:secret@127.0.0.1:5432/bank"))
	// Output:
	// postgres://bank:***@127.0.0.1:5432/bank
}
