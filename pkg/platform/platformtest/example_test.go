package platformtest_test

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// TestTransfer shows a typical test of an application.
func ExampleStart() {
	_ = func(t *testing.T) {
		p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 2})
		ctx := context.Background()
		if _, err := txn.Do(ctx, p, account.AccountCreate(&account.Account{Id: "alice", Balance: 10})); err != nil {
			t.Fatal(err)
		}
		p.Processors[0].Kill()
		if _, err := txn.Do(ctx, p, account.AccountDebit("alice", &account.Amount{Value: 3})); err != nil {
			t.Fatal(err)
		}
		p.Verify()
		if left := platformtest.Sum(p, account.AccountConcern, (*account.Account).GetBalance); left != 7 {
			t.Errorf("%d are left", left)
		}
	}
}
