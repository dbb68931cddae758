package storage_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
)

// This example encodes an instance as a row and decodes it again.
func ExampleMapping() {
	m := account.AccountMapping()
	row, err := m.Encode(&account.Account{Id: "alice", Balance: 7})
	for i, c := range m.Columns {
		fmt.Println(c.Name, c.Type, row[i])
	}
	again, err2 := m.Decode(row)
	fmt.Println(again.(*account.Account).GetBalance(), err, err2)
	// Output:
	// id text alice
	// balance bigint 7
	// 7 <nil> <nil>
}
