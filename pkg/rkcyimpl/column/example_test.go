package column_test

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/relation"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/column"
)

// This example encodes selected fields of a message as the columns of a row.
func ExampleCodec() {
	codec := column.NewCodec(func() proto.Message { return new(relation.Employee) }, 1, 5, 6, 7)
	employee, _ := proto.Marshal(&relation.Employee{Id: "eve", Address: &relation.Address{City: "Ulm"}, Desks: []string{"a1"}})
	var row rkcyimpl.Row
	err := codec.Encode(&row, employee)
	for _, v := range row.Any() {
		if raw, ok := v.([]byte); ok {
			v = string(raw)
		}
		fmt.Println(v)
	}
	fmt.Println(err)
	// Output:
	// eve
	// <nil>
	// {"city":"Ulm"}
	// ["a1"]
	// <nil>
}
