package errcode_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func Example() {
	err := fmt.Errorf("checkout: %w", txn.Errorf(errcode.NotFound, "there is no cart %q", "c1"))
	if code := txn.CodeOf(err); code == errcode.NotFound {
		fmt.Println(errcode.Name(code))
	}
	// Output: NOT_FOUND
}
