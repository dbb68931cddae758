package guide

import (
	"path/filepath"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	bank "github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

type (
	Account = bank.Account
	Amount  = bank.Amount
)

// Accounts implements the commands of the README's example.
type Accounts struct{}

var _ bank.AccountHandler = Accounts{}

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

// Bank implements the functions of the README's example.
type Bank struct{}

// Pay settles an invoice. It changes three instances, all or none.
func (Bank) Pay(tx txn.Tx, in *bank.PayRequest) (*bank.Account, error) {
	invoice, err := bank.Invoices(tx).Delete(in.GetInvoiceId()).Get()
	if err != nil {
		return nil, err
	}
	accounts := bank.Accounts(tx)
	accounts.Credit(invoice.GetPayeeId(), invoice.GetAmount()) // the key comes from an earlier result
	return accounts.Debit(in.GetAccountId(), invoice.GetAmount()).Get()
}

func TestAccount(t *testing.T) {
	app := platform.Application{
		Name:     "bank",
		Concerns: []platform.Concern{bank.NewAccount(Accounts{}), bank.NewInvoice(nil)},
		Services: []platform.Service{bank.NewBank(Bank{})},
	}
	if err := app.Validate(); err != nil {
		t.Fatal(err)
	}
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
	r.Put(&Account{Id: "alice", Balance: 7}, &Account{Id: "bob"}, &Account{Id: "carol"},
		&bank.Invoice{Id: "rent", PayeeId: "bob", Amount: &Amount{Value: 5}})
	for _, c := range []struct {
		payer string
		code  errcode.Code
		bob   int64
	}{{"carol", errcode.FailedPrecondition, 0}, {"alice", 0, 5}, {"alice", errcode.NotFound, 5}} {
		_, err := txn.Do(t.Context(), r, bank.BankPay(&bank.PayRequest{InvoiceId: "rent", AccountId: c.payer}))
		if bob := r.Instance(bank.AccountConcern, "bob").(*Account).GetBalance(); txn.CodeOf(err) != c.code || bob != c.bob {
			t.Errorf("%s pays: %v, and bob has %d; want %v and %d", c.payer, err, bob, c.code, c.bob)
		}
	}
	a := &Account{Id: "alice", Balance: 4}
	if _, err := (Accounts{}).Debit(concern.Context{}, a, &Amount{Value: 5}); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Error(err)
	}
	if got, err := (Accounts{}).Debit(concern.Context{}, a, &Amount{Value: 3}); err != nil || got.GetBalance() != 1 {
		t.Error(got, err)
	}
}

// The platform file shown in the guide is valid.
func TestTargetsFile(t *testing.T) {
	cfg, err := platformfile.Load(filepath.Join(root, "docs", "guide", "targets.yaml"))
	if err != nil || len(cfg.GetStorage().GetTargets()) != 2 || cfg.GetStorage().GetTargets()[1].GetRole() != "secondary" {
		t.Errorf("%+v, %v", cfg.Storage, err)
	}
}
