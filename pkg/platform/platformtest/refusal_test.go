package platformtest_test

import (
	"sync/atomic"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// An error of a function or a handler asks for no retry, and is the outcome of its idempotency key, whatever its code.
func TestApplicationErrorIsFinal(t *testing.T) {
	var code, runs atomic.Int32
	refuse := func() error {
		runs.Add(1)
		return txn.Errorf(errcode.Code(code.Load()), "at most 4 tickets")
	}
	limit := txn.NewFunction("bank.Limit", func(txn.Tx, *account.Amount) (*account.Account, error) { return nil, refuse() })
	app := application()
	app.Functions = append(app.Functions, limit)
	p := platformtest.Start(t, platformtest.Config{Application: app})
	open(t, p, 1)
	p.Inject(account.AccountConcern, "Credit", func(concern.Context) error { return refuse() })
	for origin, step := range map[string]txn.Step{
		"function": txn.Invoke[*account.Account](limit, amount(1)).Step,
		"handler":  account.AccountCredit("0", amount(1)).Step,
	} {
		for _, c := range []errcode.Code{
			errcode.ResourceExhausted, errcode.Unavailable, errcode.Aborted, errcode.DeadlineExceeded, errcode.Cancelled,
			errcode.Unauthenticated,
		} {
			code.Store(int32(c))
			name := origin + " " + errcode.Name(c)
			for attempt := range 2 {
				runs.Store(0)
				ctx, err := txn.WithIdempotency(within(t), name, nil)
				must(t, err)
				_, err = p.Run(ctx, step)
				st := rpcstatus.Of(err)
				if _, retry := outcome.RetryDelay(st); txn.CodeOf(err) != c || retry || !outcome.IsRecorded(st) {
					t.Errorf("%s: %v; asks for a retry: %v", name, err, retry)
				}
				if attempt > 0 && runs.Load() > 0 {
					t.Errorf("%s: a retry with the same key ran again", name)
				}
			}
		}
	}
}
