package guide

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	account "github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

type (
	Account = account.Account
	Amount  = account.Amount
)

var (
	AccountDebit  = account.AccountDebit
	AccountCredit = account.AccountCredit
)

// Accounts implements the commands of the README's example.
type Accounts struct{}

var _ account.AccountHandler = Accounts{}

// Credit adds an amount.
func (Accounts) Credit(_ concern.Context, a *Account, in *Amount) (*Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (Accounts) Debit(_ concern.Context, a *Account, in *Amount) (*Account, error) {
	if a.Balance < in.GetValue() {
		return nil, txn.Errorf(errcode.FailedPrecondition, "account %s has %d, not %d", a.GetId(), a.Balance, in.GetValue())
	}
	a.Balance -= in.GetValue()
	return a, nil
}

func transfer(ctx context.Context, runner txn.Runner, amount *Amount) (*Account, error) {
	b := txn.New()
	txn.Add(b, AccountDebit("alice", amount))
	credit := txn.Add(b, AccountCredit("bob", amount))
	result, err := runner.Run(ctx, b)
	if err != nil {
		return nil, err
	}
	return credit.Result(result)
}

// planned is a runner that records a transaction's number of visits without running it.
type planned struct{ visits int }

func (p *planned) Run(_ context.Context, b *txn.Builder) (*txn.Result, error) {
	t, err := b.Build(txn.NewID(), time.Now(), time.Now().Add(time.Minute), nil)
	p.visits = len(t.GetVisits())
	if err == nil {
		err = txn.Errorf(errcode.Unavailable, "nothing runs it")
	}
	return nil, err
}

func TestAccount(t *testing.T) {
	p := &planned{}
	if _, err := transfer(t.Context(), p, &Amount{Value: 5}); txn.CodeOf(err) != errcode.Unavailable || p.visits != 2 {
		t.Errorf("%v, %d visits", err, p.visits)
	}
	a := &Account{Id: "alice", Balance: 4}
	if _, err := (Accounts{}).Debit(concern.Context{}, a, &Amount{Value: 5}); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Error(err)
	}
	if got, err := (Accounts{}).Debit(concern.Context{}, a, &Amount{Value: 3}); err != nil || got.GetBalance() != 1 {
		t.Error(got, err)
	}
	if err := account.NewAccount(Accounts{}).Validate(); err != nil {
		t.Error(err)
	}
}

// The platform file shown in the guide is valid.
func TestTargetsFile(t *testing.T) {
	cfg, err := platformfile.Load(filepath.Join(root, "docs", "guide", "targets.yaml"), func(string) string { return "" })
	if err != nil || len(cfg.GetStorage().GetTargets()) != 2 || cfg.GetStorage().GetTargets()[1].GetRole() != "secondary" {
		t.Errorf("%+v, %v", cfg.Storage, err)
	}
}
