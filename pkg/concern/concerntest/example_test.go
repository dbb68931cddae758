package concerntest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// printer is a testing.TB that prints failures. Real tests use their *testing.T.
type printer struct{ testing.TB }

func (printer) Helper()                           {}
func (printer) Errorf(format string, args ...any) { fmt.Printf(format, args...) }

func ExampleRun() {
	t := printer{}
	accounts := concerntest.Of(account.NewAccount(rules{}))
	alice := accounts.Given(&account.Account{Id: "alice", Balance: 10})

	concerntest.Run(t, alice, account.AccountDebit("alice", &account.Amount{Value: 3})).
		Becomes(&account.Account{Id: "alice", Balance: 7})
	concerntest.Run(t, alice, account.AccountDebit("alice", &account.Amount{Value: 11})).
		Rejected(errcode.FailedPrecondition, "too little")

	// This one fails:
	concerntest.Run(t, alice, account.AccountDebit("alice", &account.Amount{Value: 3})).
		Becomes(&account.Account{Id: "alice", Balance: 8})
	// Output:
	// account Debit on "alice" left the instance in an unexpected state
	//     --- want
	//     +++ got
	//      {
	//        "id": "alice",
	//     -  "balance": "8"
	//     +  "balance": "7"
	//      }
}

func ExampleRunner() {
	t := printer{}
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []platform.Concern{account.NewAccount(rules{})}, Functions: []txn.Function{pay},
	})
	r.Put(&account.Account{Id: "alice", Balance: 10}, &account.Account{Id: "bob"})

	if _, err := txn.Do(context.Background(), r, txn.Invoke[*account.Account](pay, &account.Amount{Value: 3})); err != nil {
		fmt.Println(err)
	}
	for _, c := range r.Changes() {
		fmt.Print(c.Concern, " ", c.Key, ": ", concerntest.Text(c.After))
	}
	// Output:
	// account bob: {
	//   "id": "bob",
	//   "balance": "3"
	// }
	// account alice: {
	//   "id": "alice",
	//   "balance": "7"
	// }
}

// The clock is simulated, so a test of a saga that sleeps for days takes no time.
func ExampleRunner_Advance() {
	bonus := txn.NewSaga("Bonus", func(s txn.Saga, in *account.Amount) (*account.Account, error) {
		if err := s.Sleep(72 * time.Hour); err != nil {
			return nil, err
		}
		return txn.Call(s, account.AccountCredit("bob", in).CompensatedBy("Debit")).Get()
	})
	t := printer{}
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []platform.Concern{account.NewAccount(rules{})}, Functions: []txn.Function{bonus},
	})
	r.Put(&account.Account{Id: "bob"})

	saga := concerntest.Start(t, r, txn.Invoke[*account.Account](bonus, &account.Amount{Value: 5})).Waiting()
	r.Advance(72 * time.Hour)
	bob, err := saga.Result()
	fmt.Println(bob.GetBalance(), err)
	// Output: 5 <nil>
}
