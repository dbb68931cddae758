package engine

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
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
	x.work("alpha") // the saga starts, and has to wait for its first instance
	x.now = workerClock
	x.restAll()
	if got := (&list{}); proto.Unmarshal(s.response.GetValue(), got) != nil || !slices.Equal(got.GetPaths(), []string{"24h0m0s"}) {
		t.Errorf("the time of the saga has advanced by %v, want a day", got)
	}
}

// The call starts 10 s late on one worker, and is replayed on another one after a takeover.
func TestLateCallKeepsItsTimeInEveryReplay(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "beta/k0")
	var seen [][2]time.Time
	due := x.now.Add(time.Minute).UTC()
	call := x.scheduleAll("k0", x.function(func(tx txn.Tx) (proto.Message, error) {
		seen = append(seen, [2]time.Time{tx.Now(), tx.DueTime()})
		if _, err := callLine(tx, "alpha/k0 Append").Get(); err != nil {
			return nil, err
		}
		return callLine(tx, "beta/k0 Append").Get()
	}).At(due))[0]
	start := due.Add(10 * time.Second)
	x.now = start
	x.work("alpha")
	x.now = x.now.Add(time.Second)
	x.takeOver("beta")
	x.restAll()
	x.wantPaths(call, 1, "alpha/k0", "beta/k0")
	if want := [][2]time.Time{{start, due}}; len(seen) < 2 || !slices.Equal(slices.Compact(seen), want) {
		t.Errorf("the runs have seen %v, want %v in each of several", seen, want)
	}
}

// A redrive takes the due time from the dead letter. If that were early, a call at midnight would bill the wrong day.
func TestCallThatFailsOnWorkerThatIsBehindKeepsItsDueTime(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "beta/k0")
	due := x.now.Add(time.Minute)
	x.scheduleAll("k0", x.function(func(tx txn.Tx) (proto.Message, error) {
		if _, err := callLine(tx, "alpha/k0 Append").Get(); err != nil {
			return nil, err
		}
		if _, err := callLine(tx, "beta/k0 Append").Get(); err != nil {
			return nil, err
		}
		return nil, txn.Errorf(errcode.FailedPrecondition, "on purpose")
	}).At(due))
	x.now = due
	x.work("alpha")
	x.now = due.Add(-50 * time.Millisecond)
	x.restAll()
	letters := slices.DeleteFunc(append(x.deadLetters("alpha"), x.deadLetters("beta")...),
		func(q *rkcyv1.DeadLetter) bool { return q.GetTxn() == nil })
	if len(letters) != 1 {
		t.Fatalf("the dead letters are %v", letters)
	}
	if got := txnstate.ScheduledForMs(letters[0].GetTxn()); got != due.UnixMilli() {
		t.Errorf("the call was due at %d, but its dead letter says %d", due.UnixMilli(), got)
	}
}

func TestCallIsNeverEarlyOnWorkerThatIsBehind(t *testing.T) {
	x := newTable(t)
	v := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{SubmitTimeMs: 1, EffectiveTimeMs: x.now.UnixMilli() + 500}}
	x.engines["alpha"].engine.env.setTime(v)
	if got, due := txnstate.EffectiveTimeMs(v), v.GetTxn().GetEffectiveTimeMs(); got != due {
		t.Errorf("the call is due at %d, and sees %d", due, got)
	}
}

// A saga starts 10 s late, its first step waits 5 s for the database, and it oversleeps by an hour.
func TestSagaSeesRecordedTimesInEveryReplay(t *testing.T) {
	for name, disrupt := range disruptions() {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			submitted := x.now
			var seen [3][]time.Duration
			s := x.submitSaga(asSaga, func(s txn.Saga, call func(string) txn.Future[*list]) error {
				first := call("alpha/k0 Append")
				seen[0] = append(seen[0], s.Now().Sub(submitted), s.DueTime().Sub(submitted))
				if _, err := first.Get(); err != nil {
					return err
				}
				seen[1] = append(seen[1], s.Now().Sub(submitted))
				if err := s.Sleep(time.Hour); err != nil {
					return err
				}
				seen[2] = append(seen[2], s.Now().Sub(submitted))
				_, err := call("beta/k0 Append").Get()
				return err
			})
			seen = [3][]time.Duration{} // the table has run the function to find its first partition
			x.now = x.now.Add(10 * time.Second)
			x.database.held = true
			x.rest()
			x.now = x.now.Add(5 * time.Second)
			x.releaseLoads()
			x.rest()
			disrupt(x)
			x.now = submitted.Add(15*time.Second + 2*time.Hour)
			x.restAll()
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			for i, want := range []time.Duration{10 * time.Second, 15 * time.Second, 15*time.Second + 2*time.Hour} {
				if len(seen[i]) < 2 || slices.Min(seen[i]) != want || slices.Max(seen[i]) != want {
					t.Errorf("at point %d, the runs have seen %v, want %v in each of several", i, seen[i], want)
				}
			}
		})
	}
}

// The keys of a saga's external calls derive from its id. If a recovery changed it, a customer would be charged twice.
func TestIDsFromScheduledCallDoNotDependOnItsLateness(t *testing.T) {
	id, _ := txnstate.Derive(&rkcyv1.Visit{Txn: &rkcyv1.Transaction{EffectiveTimeMs: 1000}}, "call")
	call := &rkcyv1.Transaction{Id: id[:], SubmitTimeMs: 5000, EffectiveTimeMs: 5000}
	punctual, _ := txnstate.Derive(&rkcyv1.Visit{Txn: call, TimeMs: 5000}, "saga")
	late, _ := txnstate.Derive(&rkcyv1.Visit{Txn: call, TimeMs: 49_000}, "saga")
	if punctual != late {
		t.Errorf("the saga has the id %s, but %s if its call is late", punctual, late)
	}
}
