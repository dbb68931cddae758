package engine

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A handler resets its counter whenever the minute differs from the stored one. Its requests come from two edges, whose
// clocks are on either side of a full minute, and the worker's own clock is set back across that minute.
func TestLimitPerMinuteHoldsWithSkewedClocks(t *testing.T) {
	const limit = 50
	for name, r := range map[string]request{"transaction": {}, "step of a saga": asSaga} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.withCommand(false, func(ctx concern.Context, l *list) (proto.Message, error) {
				minute := ctx.EffectiveTime().Format("15:04")
				if !slices.Contains(l.GetPaths(), minute) {
					l.Paths = nil
				}
				if len(l.GetPaths()) >= limit {
					return nil, txn.Errorf(errcode.FailedPrecondition, "more than %d calls per minute", limit)
				}
				l.Paths = append(l.Paths, minute)
				return l, nil
			})
			full := x.now.Truncate(time.Minute).Add(time.Minute)
			clocks := []time.Time{full.Add(50 * time.Millisecond), full.Add(-50 * time.Millisecond)}
			var all []*simTxn
			for _, workerClock := range clocks {
				for i := range 2 * limit {
					x.now = clocks[i%2]
					all = append(all, x.submitFunc(r, lines("alpha/k0 Do noundo")))
				}
				x.now = workerClock
				x.restAll()
			}
			admitted := slices.DeleteFunc(all, func(s *simTxn) bool { return s.response == nil || s.response.GetError() != nil })
			if len(admitted) != limit {
				t.Errorf("%d calls were admitted, want %d", len(admitted), limit)
			}
		})
	}
}

func TestAttemptKeepsItsTimeOnOtherWorkers(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "beta/k0")
	var seen []int64
	s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		seen = append(seen, tx.Now().UnixMilli())
		if _, err := callLine(tx, "alpha/k0 Append").Get(); err != nil {
			return nil, err
		}
		return callLine(tx, "beta/k0 Append").Get()
	})
	seen = nil // the table has run the function to find its first partition
	x.now = x.now.Add(time.Second)
	start := x.now.UnixMilli()
	x.work("alpha")
	x.now = x.now.Add(time.Second)
	x.takeOver("beta")
	x.restAll()
	x.wantPaths(s, 1, "alpha/k0", "beta/k0")
	if len(seen) < 2 || slices.Min(seen) != start || slices.Max(seen) != start {
		t.Errorf("the runs have seen %v, want %d in each of several", seen, start)
	}
}

func TestSleepCountsFromTimeOfSagaIfWorkerIsBehind(t *testing.T) {
	x := newTable(t)
	workerClock := x.now
	x.now = workerClock.Add(time.Second)
	s := x.submitFunc(asSaga, sleeper("alpha/k0 Append", "alpha/k1 Append"))
	x.now = workerClock
	x.restAll()
	if got := (&list{}); proto.Unmarshal(s.response.GetValue(), got) != nil || !slices.Equal(got.GetPaths(), []string{"24h0m0s"}) {
		t.Errorf("the time of the saga has advanced by %v, want a day", got)
	}
}
