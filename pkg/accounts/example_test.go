package accounts_test

import (
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Add accounts whose links open a certain page, and reserve some names.
func ExampleAdd() {
	app := platform.Application{Name: "tickets"}
	accounts.Add(&app, accounts.Config{
		LinkURL: "https://tickets.example/",
		OnSignUp: func(_ txn.Tx, user accounts.User, _ map[string]string) error {
			if concern.Normalize(user.Name) == "support" {
				return txn.Errorf(errcode.AlreadyExists, "this name is reserved")
			}
			return nil
		},
	})
}
