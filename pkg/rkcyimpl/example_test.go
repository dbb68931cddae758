package rkcyimpl_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

type strict struct{}

func (strict) ValidateDelete(name string) error { return fmt.Errorf("%s stays", name) }

// Generated code looks for the validation methods that a handler may implement.
func ExampleOptional() {
	for _, h := range []any{strict{}, struct{}{}} {
		rule, ok := rkcyimpl.Optional[interface{ ValidateDelete(string) error }](h)
		if !ok {
			fmt.Println("no rule")
			continue
		}
		fmt.Println(rule.ValidateDelete("alice"))
	}
	// Output:
	// alice stays
	// no rule
}
