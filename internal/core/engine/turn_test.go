package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// loseTo makes n transactions lose beta/k0 to a holder, whose visit to alpha is returned instead of delivered.
func (x *table) loseTo(n int, timeout time.Duration) (visit []logrecord.Record, losers []*simTxn) {
	x.sendHinted(0, "beta/k0", "alpha/k0")
	x.work("beta")
	visit = x.hide("alpha")
	for range n {
		losers = append(losers, x.send(timeout, "alpha/k1 Look", "beta/k0 Append <0")) // so that a restart begins in alpha
	}
	x.rest()
	if restarts := x.stats("beta").Restarts; restarts != uint64(n) {
		x.t.Fatalf("%d restarts, want %d", restarts, n)
	}
	return visit, losers
}

// stallFirstTurn ends the holder, and returns the visit of the loser that gets the first turn instead of delivering it.
func (x *table) stallFirstTurn(holder []logrecord.Record) []logrecord.Record {
	x.show(holder)
	x.work("alpha")
	x.work("beta")
	return x.hide("alpha")
}

func TestStalledTurnHoldsOthersBackOnlyUntilItExpiresOrIsForgotten(t *testing.T) {
	for name, release := range map[string]func(*table){
		"expiry":   func(x *table) { x.now = x.now.Add(defaultTurnMs * time.Millisecond) },
		"takeover": func(x *table) { x.takeOver("beta") },
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			holder, losers := x.loseTo(5, time.Hour)
			stalled := x.stallFirstTurn(holder)
			x.rest()
			x.wantWaiting(losers...)
			release(x)
			x.rest()
			for _, s := range losers[1:] {
				wantCode(t, s, 0)
			}
			x.show(stalled)
			x.finishWithout("", losers...)
		})
	}
}

func TestCancelledTransactionPassesItsTurnOn(t *testing.T) {
	x := newTable(t)
	holder, losers := x.loseTo(3, time.Hour)
	stalled := x.stallFirstTurn(holder)
	x.cancel(losers[0])
	x.rest()
	x.show(stalled)
	x.rest()
	wantCode(t, losers[0], errcode.Cancelled)
	wantCode(t, losers[1], 0)
	wantCode(t, losers[2], 0)
}

func TestDeadlineInQueueIsADefiniteOutcome(t *testing.T) {
	x := newTable(t)
	_, losers := x.loseTo(2, time.Second)
	x.advance(2 * time.Second)
	for _, s := range losers {
		wantCode(t, s, errcode.DeadlineExceeded)
		if got := s.response.GetError().GetDetails()[errdetail.Outcome]; got != errdetail.OutcomeNone {
			t.Errorf("the outcome is %q", got)
		}
	}
}

func TestContentionNamesInstanceAndCause(t *testing.T) {
	x := newTable(t)
	holder, losers := x.loseTo(3*contendedWaiters, time.Hour)
	e := x.engines["beta"].engine
	want := func(cause, remedy string) {
		t.Helper()
		got := e.Conditions()
		if len(got) != 1 || got[0].Kind != health.Contention || !strings.Contains(got[0].Cause, `beta "k0"`) ||
			!strings.HasSuffix(got[0].Cause, "waits for "+cause) || !strings.Contains(got[0].Remedy, remedy) {
			t.Errorf("got %v, want the cause %q and the remedy %q", got, cause, remedy)
		}
	}
	if got := e.Conditions(); len(got) > 0 {
		t.Errorf("a new queue is reported: %v", got)
	}
	x.sendHinted(0, "beta/k1", "alpha/k2") // its hop is not to blame
	x.advance(contendedAfter)
	want("a transaction that is held up", "instance show")

	x.show(holder)
	x.work("alpha")
	x.work("beta")
	want("hops between workers", "partition key")
	want("the slow transactions before it", "latency") // the queue has moved, though not since the previous call

	x.finishWithout("", losers...)
	if got := e.Conditions(); len(got) > 0 {
		t.Errorf("after the queue has drained: %v", got)
	}
}

func TestContentionReportsTimeoutsOfPatientWaiters(t *testing.T) {
	for timeout, want := range map[time.Duration]bool{time.Second: false, 2 * contendedAfter: true} {
		x := newTable(t)
		x.loseTo(1, timeout)
		for range contendedWaiters {
			x.send(time.Hour, "beta/k0 Append a")
		}
		x.rest()
		var got []Condition
		for range 4 {
			got = x.engines["beta"].engine.Conditions()
			x.advance(contendedAfter)
		}
		if len(got) == 0 || (got[len(got)-1].Kind == health.ContentionTimeouts) != want {
			t.Errorf("after a timeout of %v, the conditions are %v", timeout, got)
		}
	}
}
