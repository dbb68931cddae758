package nodetest

import (
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

// AccountCommands implements the commands of an account, which may be overdrawn.
type AccountCommands struct{}

func (AccountCommands) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (t AccountCommands) Debit(ctx concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	return t.Credit(ctx, a, &account.Amount{Value: -in.GetValue()})
}
