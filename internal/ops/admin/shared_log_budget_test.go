package admin

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
)

type oneBatchLog struct{ logreader.Log }

func (oneBatchLog) Read(_ context.Context, _, _ logreader.Offsets, fn func([]logrecord.Record) error) error {
	return fn(nil)
}

func TestCostlyLookupsSlowDownWithinBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		account := budget.NewLedger().Account(budget.User, "mallory", "")
		ctx, cancel := context.WithTimeout(budget.With(t.Context(), account), time.Minute)
		defer cancel()
		log, reads := limitedLog{oneBatchLog{}, &readPermits{}}, 0
		decode := func([]logrecord.Record) error {
			time.Sleep(time.Second)
			return nil
		}
		for log.Read(ctx, nil, nil, decode) == nil {
			reads++
		}
		if reads < 6 || reads > 8 || account.Used() != 0 {
			t.Errorf("%d reads of 1 s in a minute took %d%% of the budget for requests; want about 7, and 0%%", reads, account.Used())
		}
	})
}
