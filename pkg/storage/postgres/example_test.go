package postgres_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
)

// This example prints the table that a mapping needs.
func ExampleSchema() {
	fmt.Print(postgres.Schema(account.AccountMapping()))
	// Output:
	// CREATE TABLE account (
	//     id           text        PRIMARY KEY,
	//     balance      bigint      NOT NULL,
	//     rkcy_version bigint      NOT NULL,
	//     rkcy_time    timestamptz NOT NULL
	// );
}

// This example hides the password in a DSN for logging.
func ExampleRedact() {
	fmt.Println(postgres.Redact("postgres://bank:secret@127.0.0.1:5432/bank"))
	// Output:
	// postgres://bank:***@127.0.0.1:5432/bank
}
