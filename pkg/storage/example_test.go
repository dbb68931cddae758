package storage_test

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/relation"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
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

// A child table stores a repeated field as rows, which SQL can join and index. Pass the mapping to
// concern.Definition.WithMapping.
func ExampleChildTable() {
	m := relation.EmployeeMapping()
	m.Children = []storage.ChildTable{{
		Table: "employee_desk",
		Columns: []storage.Column{
			{Name: "employee_id", Type: "text", Key: true},
			{Name: "position", Type: "integer", NotNull: true},
			{Name: "desk", Type: "text", NotNull: true},
		},
		RowKey: "position",
		Encode: func(instance proto.Message) (rows [][]any, _ error) {
			e := instance.(*relation.Employee)
			for i, desk := range e.GetDesks() {
				rows = append(rows, []any{e.GetId(), int32(i), desk})
			}
			return rows, nil
		},
		Decode: func(instance proto.Message, rows [][]any) error {
			e := instance.(*relation.Employee)
			e.Desks = nil
			for _, row := range rows {
				e.Desks = append(e.Desks, row[2].(string))
			}
			return nil
		},
	}}
	rows, err := m.Rows("eve", &relation.Employee{Id: "eve", Desks: []string{"a1", "b4"}})
	fmt.Println(rows.Children[0], err)
	// Output: [[eve 0 a1] [eve 1 b4]] <nil>
}
