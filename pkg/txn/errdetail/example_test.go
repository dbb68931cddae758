package errdetail_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// A client can use the Field detail to highlight the invalid input in a form.
func Example() {
	var err error = txn.Errorf(errcode.InvalidArgument, "the amount must be positive").With(errdetail.Field, "amount")
	fmt.Println(txn.AsError(err).Details[errdetail.Field])
	// Output: amount
}
