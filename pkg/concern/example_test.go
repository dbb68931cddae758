package concern_test

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// teller implements the account handlers. The Definition is generated.
type teller struct{}

func (teller) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

// Debit rejects an overdraft. Changes made before an error are discarded.
func (teller) Debit(ctx concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance -= in.GetValue()
	if a.Balance < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s has not enough on %s", ctx.Key(), ctx.EffectiveTime().Format(time.DateOnly))
	}
	return a, nil
}

func ExampleDefinition() {
	d := account.NewAccount(teller{})
	fmt.Println(d.Name, d.Validate())
	for _, c := range d.Commands {
		fmt.Println(c.Name)
	}
	// Output:
	// account <nil>
	// Credit
	// Debit
}

// A handler's Context holds values that were fixed when the transaction was submitted.
func ExampleContext() {
	ctx := concern.NewContext(txn.NewID(), account.AccountConcern, "alice", time.Date(2026, time.May, 4, 0, 0, 0, 0, time.UTC))
	_, err := teller{}.Debit(ctx, &account.Account{Id: "alice", Balance: 3}, &account.Amount{Value: 4})
	fmt.Println(txn.CodeOf(err), txn.AsError(err).Message)
	// Output:
	// CODE_FAILED_PRECONDITION alice has not enough on 2026-05-04
}

// A handler reads config Concerns through its Context.
func ExampleConfigOf() {
	var set *concern.ConfigSet
	set = set.With(1, "rates", map[string]proto.Message{"loan": &account.Amount{Value: 7}})
	ctx := concern.NewContext(txn.NewID(), account.AccountConcern, "alice", time.Now()).WithConfig(set)
	rate, ok := concern.ConfigOf[*account.Amount](ctx, "rates", "loan")
	fmt.Println(rate.GetValue(), ok)
	// Output:
	// 7 true
}
