package concerntest_test

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestLiveQueryFollowsItsReadsButNotTheClock(t *testing.T) {
	total := txn.NewFunction("bank.Total", func(tx txn.Tx, _ *account.Amount) (*account.Amount, error) {
		carol, err := account.Accounts(tx).Read("carol").Get()
		if err != nil {
			return nil, err
		}
		if carol.GetBalance() > 1 {
			tx.Caller()
		}
		return amount(carol.GetBalance() + int64(tx.Now().Sub(concerntest.Epoch())/time.Hour)), nil
	})
	total.ReadOnly = true
	r := newRunner(t, total)
	q := concerntest.Watch(t, r, txn.Invoke[*account.Amount](total, amount(0)))
	want := func(changed, shared bool, want *account.Amount) {
		t.Helper()
		if got, err := q.Value(); err != nil || got.String() != want.String() || q.Changed() != changed || q.Shared() != shared {
			t.Fatalf("got %v, %v; want %v, changed: %v, shared: %v", got, err, want, changed, shared)
		}
	}
	if _, err := q.Value(); txn.CodeOf(err) != errcode.NotFound {
		t.Fatalf("got %v, want NOT_FOUND", err)
	}
	concerntest.Start(t, r, account.AccountCreate(&account.Account{Id: "carol"})).Ok()
	concerntest.Start(t, r, account.AccountCredit("carol", amount(1))).Ok()
	want(true, true, amount(1))
	r.Advance(10 * time.Hour)
	concerntest.Start(t, r, account.AccountCredit("alice", amount(1))).Ok()
	want(false, true, amount(1))
	concerntest.Start(t, r, account.AccountCredit("carol", amount(1))).Ok()
	want(true, false, amount(12))
}
