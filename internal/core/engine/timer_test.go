package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A delayed transaction runs at its start time and not before, even after takeovers or if its
// instance has to be loaded.
func TestDelayedStart(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		for _, saga := range []bool{false, true} {
			x := newTable(t)
			due := x.now.Add(time.Minute)
			s := x.submitAs(request{saga: saga, notBefore: due}, "alpha/k0 Append", "beta/k0 Append <0")
			single := x.submitAs(request{saga: saga, notBefore: due}, "alpha/k1 Append")
			x.rest()
			for _, at := range []time.Time{x.now, due.Add(-time.Millisecond)} {
				x.now = at
				if takeOver {
					x.takeOver("alpha")
				}
				x.rest()
				x.wantPaths(s, 0, "alpha/k0")
				if n := x.part("alpha").timers.Len(); s.responses+single.responses > 0 || n != 2 {
					t.Fatalf("%d timers", n)
				}
			}
			x.again("alpha")
			x.now = due
			if takeOver {
				x.takeOver("alpha")
			}
			x.restAll()
			wantCode(t, s, 0)
			wantCode(t, single, 0)
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			x.wantPaths(single, 1, "alpha/k1")
			x.wantFree()
			x.again("alpha")
			x.takeOver("alpha")
			x.restAll()
			wantCode(t, single, 0)
		}
	}
}

// A delayed transaction that is cancelled ends at once.
func TestDelayedIsCancelled(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		x := newTable(t)
		s := x.submitAs(request{notBefore: x.now.Add(time.Minute)}, "alpha/k0 Append", "beta/k0 Append <0")
		x.work("alpha")
		if takeOver {
			x.takeOver("alpha")
		}
		x.cancel(s)
		x.rest()
		wantCode(t, s, errcode.Cancelled)
		x.restAll()
		x.forget()
		wantCode(t, s, errcode.Cancelled)
		x.wantPaths(s, 0, "alpha/k0")
		x.wantFree()
	}
}

// A cancel that arrives before a delayed transaction ends it at once, even if the start time is
// after the cancel's expiry.
func TestCancelOvertakesDelayedTransaction(t *testing.T) {
	x := newTable(t)
	next := txn.ID{15: byte(x.clock + 1)}
	x.cancel(&simTxn{id: next})
	x.work("alpha")
	s := x.submitAs(request{notBefore: x.now.Add(100 * 24 * time.Hour)}, "alpha/k0 Append")
	x.work("alpha")
	if s.id != next {
		t.Fatalf("another id: %v", s.id)
	}
	wantCode(t, s, errcode.Cancelled)
	x.now = x.now.Add(101 * 24 * time.Hour)
	x.restAll()
	x.wantPaths(s, 0, "alpha/k0")
	x.forget() // beta has only just read the cancel, so let it expire there too
	x.wantFree()
}

// A delayed transaction that finds its instance locked waits like any other.
func TestDelayedTransactionWaitsForLock(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{notBefore: x.now.Add(time.Second)}, "alpha/k0 Append", "beta/k0 Append <0")
	x.work("alpha")
	holder := x.send(time.Hour, "alpha/k0 Append", "beta/k1 Append <0")
	x.work("alpha")
	x.now = x.now.Add(time.Minute)
	x.work("alpha")
	if s.responses > 0 || x.engines["alpha"].engine.env.stats.LockWaits != 1 {
		t.Fatal("the transaction did not wait for the lock")
	}
	x.restAll()
	wantCode(t, holder, 0)
	wantCode(t, s, 0)
	x.wantFree()
}

// If no processor runs when a transaction is due, the transaction starts late and has its full
// timeout from then on. If it exceeds that timeout as well, it is restarted as a new attempt.
func TestDelayedStartsLate(t *testing.T) {
	for _, read := range []bool{false, true} { // whether the processor read it before stopping
		for took, attempts := range map[time.Duration]uint32{30 * time.Second: 1, 31 * time.Second: 2} {
			x := newTable(t)
			due := x.now.Add(time.Minute)
			s := x.submitAs(request{notBefore: due, timeout: 30 * time.Second}, "alpha/k0 Append", "beta/k0 Append <0")
			if read {
				x.work("alpha")
			}
			x.now = due.Add(time.Hour)
			x.takeOver("alpha")
			x.work("alpha")
			x.work("alpha")
			if got := x.lastVisit("beta").GetTxn().GetEffectiveTimeMs(); got != due.UnixMilli() {
				t.Errorf("handlers see the time %d, want %d", got, due.UnixMilli())
			}
			x.now = x.now.Add(took)
			x.restAll()
			wantCode(t, s, 0)
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			if got := s.response.GetAttempts(); got != attempts {
				t.Errorf("after %v: %d attempts, want %d", took, got, attempts)
			}
			x.wantFree()
		}
	}
}

// A transaction that was cancelled while no processor ran does not start when a processor returns.
func TestLateStartWaitsForCancels(t *testing.T) {
	for _, read := range []bool{false, true} { // whether the processor read it before stopping
		x := newTable(t)
		x.send(time.Hour, "alpha/k0 Append") // so that the next owner has the instance in memory
		s := x.submitAs(request{notBefore: x.now.Add(time.Minute)}, "alpha/k0 Append")
		if read {
			x.work("alpha")
		}
		x.cancel(s)
		x.now = x.now.Add(72 * time.Hour)
		x.takeOver("alpha")
		e := x.engines["alpha"].engine
		e.begin(x.now, nil)
		e.tick() // before the first fetch returns
		x.restAll()
		wantCode(t, s, errcode.Cancelled)
		x.wantPaths(s, 0, "alpha/k0")
	}
}

func TestDelayedTransactionOutlastsLock(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{notBefore: x.now.Add(time.Second), timeout: time.Second}, "alpha/k0 Append")
	x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append <0")
	for range 5 { // beta does not run, so the lock stays
		x.work("alpha")
		x.now = x.now.Add(time.Minute)
	}
	x.restAll()
	wantCode(t, s, 0)
	x.wantPaths(s, 1, "alpha/k0")
	x.wantFree()
}

func TestDelayedCallOutlastsTheDatabase(t *testing.T) {
	x := newTable(t)
	x.database.unreadable = "alpha"
	s := x.submitAs(request{notBefore: x.now.Add(time.Second), saga: true}, "alpha/k0 Pay")
	for range 8 {
		x.rest()
		x.now = x.now.Add(time.Hour)
	}
	x.database.unreadable = ""
	x.restAll()
	wantCode(t, s, 0)
	x.wantPaid(s, true)
}

// No client would retry a delayed transaction, so it waits for the database, without holding locks.
func TestDelayedOutlastsTheDatabase(t *testing.T) {
	for name, c := range map[string]struct {
		unreadable         string
		saga, full, cancel bool
	}{
		"first visit":           {unreadable: "alpha"},
		"second visit":          {unreadable: "beta"},
		"first visit of a saga": {unreadable: "alpha", saga: true},
		"too many changes wait": {full: true},
		"cancelled":             {unreadable: "beta", cancel: true},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.database.unreadable = c.unreadable
			s := x.submitAs(request{notBefore: x.now.Add(time.Minute), timeout: time.Second, saga: c.saga, key: "once"},
				"alpha/k0 Append", "beta/k0 Append <0")
			for range 5 {
				if c.full {
					x.engines["alpha"].engine.env.cfg.UnflushedBytes = -1
				}
				x.rest()
				x.rest() // load the instances that the timers requested
				if s.responses > 0 || x.part("alpha").locks.Holders() > 0 {
					t.Fatalf("response %v and %v lock holders, want none", s.response, x.part("alpha").locks.Holders())
				}
				x.now = x.now.Add(time.Hour)
				x.takeOver("alpha")
			}
			x.database.unreadable = ""
			code, effects := rkcyv1.Code(0), 1
			if c.cancel {
				x.cancel(s)
				code, effects = errcode.Cancelled, 0
			}
			x.restAll()
			wantCode(t, s, code)
			x.wantPaths(s, effects, "alpha/k0", "beta/k0")
			x.forget()
			x.wantFree()
		})
	}
}

// The instances of timers that are due together are loaded together, and a timer whose instance is
// cached does not wait for that load.
func TestDueTimersAreLoadedTogether(t *testing.T) {
	x := newTable(t)
	due := x.now.Add(time.Second)
	var all []*simTxn
	for n := range 10 {
		key := fmt.Sprint(n)
		x.database.rows["alpha/"+key] = &rkcyv1.Instance{Value: x.marshal(&list{Value: []byte(key)}), Version: 1}
		x.checker.history["alpha/"+key] = []state{{is: &list{Value: []byte(key)}}}
		all = append(all, x.submitAs(request{notBefore: due}, "alpha/"+key+" Look"))
	}
	x.work("alpha")
	x.takeOver("alpha") // empties the cache
	x.part("alpha").instances.Load("9", x.database.rows["alpha/9"])
	x.now = due
	x.work("alpha")
	wantCode(t, all[9], 0)
	x.work("alpha")
	for _, s := range all {
		wantCode(t, s, 0)
	}
	x.wantFree()
}
