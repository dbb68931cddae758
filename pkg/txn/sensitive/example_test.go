package sensitive_test

import (
	"fmt"

	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// The field card has the option debug_redact.
func ExampleMasked() {
	fmt.Println(sensitive.Masked(&shopv1.CheckoutRequest{Card: "4242424242424242"}))
	// Output: map[card:(masked)] <nil>
}
