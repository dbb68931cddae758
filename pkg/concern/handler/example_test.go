package handler_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/pkg/concern/handler"
)

type strict struct{}

func (strict) ValidateDelete(name string) error { return fmt.Errorf("%s stays", name) }

// A handler may or may not implement a validation method.
func ExampleOptional() {
	for _, h := range []any{strict{}, struct{}{}} {
		rule, ok := handler.Optional[interface{ ValidateDelete(string) error }](h)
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
