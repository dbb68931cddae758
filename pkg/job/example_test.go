package job_test

import (
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// quiet stands in for the *testing.T of a test.
type quiet struct{ testing.TB }

func (quiet) Helper() {}

// teller has the handlers of the Concern "account".
type teller struct{ account.AccountHandler }

func (teller) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

// This job pays interest on the larger accounts. An application lists it in platform.Application.Jobs.
func Example() {
	interest := job.New("interest-2027", func(tx txn.Tx, a *account.Account) error {
		account.Accounts(tx).Credit(a.Id, &account.Amount{Value: a.Balance / 50})
		return nil
	}).Where("balance >= 100")

	runner := concerntest.NewRunner(quiet{}, concerntest.Config{
		Concerns: []platform.Concern{account.NewAccount(teller{})},
		Jobs:     []job.Definition{interest},
	})
	runner.Put(&account.Account{Id: "alice", Balance: 500}, &account.Account{Id: "bob", Balance: 99})
	fmt.Println("failures:", len(runner.RunJob("interest-2027")))
	for _, id := range []string{"alice", "bob"} {
		fmt.Println(id, runner.Instance(account.AccountConcern, id).(*account.Account).GetBalance())
	}
	// Output:
	// failures: 0
	// alice 510
	// bob 99
}
