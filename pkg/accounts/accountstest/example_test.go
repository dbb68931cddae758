package accountstest_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/accounts/accountstest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
)

// Call an application as a user who has signed up.
func ExampleSignUp() {
	_ = func(t *testing.T) {
		app := platform.Application{Name: "tickets"}
		accounts.Add(&app, accounts.Config{})
		p := platformtest.Start(t, platformtest.Config{Application: app})

		ann := accountstest.SignUp(t, p, accountstest.Form{Name: "ann"})
		_ = p.Clients().As(ann.Token).GRPC() // pass it to the constructor of your service's client
	}
}
