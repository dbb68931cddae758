package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// submitStep submits a function that makes one call.
func (x *table) submitStep(step txn.TypedStep[*rkcyv1.Empty]) *simTxn {
	return x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		_, err := txn.Call(tx, step).Get()
		return &list{}, err
	})
}

// scheduleAppend schedules a function that appends to beta/k0, under a name of alpha/k0. It returns the id of the call.
func (x *table) scheduleAppend(delay time.Duration) *simTxn {
	x.t.Helper()
	x.submitStep(txn.ScheduleCall("alpha", "k0", "call", x.function(lines("beta/k0 Append")).At(x.now.Add(delay))))
	x.rest()
	return &simTxn{id: x.part("alpha").timers.Holder("k0", "call").ID()}
}

// The call has started, and has a write intent in beta, when another transaction cancels it.
func TestCancelStopsScheduledCallThatHasStarted(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "beta/k0")
	call := x.scheduleAppend(time.Minute)
	x.now = x.now.Add(time.Minute)
	x.work("alpha")
	cancel := x.submitStep(txn.CancelCall("alpha", "k0", "call"))
	x.work("beta")
	if x.part("beta").locks.Holders() != 1 {
		t.Fatal("the call has not started")
	}
	if oldest := x.engines["beta"].engine.Waiting().OldestMs; oldest != x.now.UnixMilli() {
		t.Errorf("the call's lock is %d ms old", x.now.UnixMilli()-oldest)
	}
	x.restAll()
	if err := cancel.response.GetError(); err != nil {
		t.Fatal(err)
	}
	x.wantPaths(call, 0, "beta/k0")
	x.wantDispositions("alpha")
	x.wantPending(0)
	x.wantFree()
}

func TestScheduledCallRunsOnceAfterRecovery(t *testing.T) {
	for _, started := range []bool{false, true} {
		x := newTable(t)
		replaced, call := x.scheduleAppend(time.Minute), x.scheduleAppend(time.Minute)
		if started { // the call is waiting for a retry
			x.database.unreadable = "beta"
			x.advance(time.Minute)
			x.database.unreadable = ""
		}
		x.wantPending(1)
		x.loseLog()
		x.restAll()
		x.wantPaths(replaced, 0, "beta/k0")
		x.wantPaths(call, 1, "beta/k0")
		x.wantPending(0)
		x.wantFree()
	}
}

// A claim that waited for the database would keep the call's other instances locked meanwhile.
func TestClaimNeedsNoLoad(t *testing.T) {
	x := newTable(t)
	x.cache("beta/k0")
	x.submitStep(txn.ScheduleCall("alpha", "absent", "call", x.function(lines("beta/k0 Append")).At(x.now.Add(time.Minute))))
	x.rest()
	call := &simTxn{id: x.part("alpha").timers.Holder("absent", "call").ID()}
	x.now = x.now.Add(time.Minute)
	for !x.part("alpha").timers.Holder("absent", "call").Started() {
		x.work("alpha")
	}
	x.database.held = true
	x.rest()
	x.wantPaths(call, 1, "beta/k0")
	x.wantFree()
}

// scheduleAll makes one transaction schedule calls on an instance of alpha, and returns them.
func (x *table) scheduleAll(key string, steps ...txn.TypedStep[*list]) (calls []*simTxn) {
	x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		for i, s := range steps {
			txn.Call(tx, txn.ScheduleCall("alpha", key, fmt.Sprint("call", i), s))
		}
		return &list{}, nil
	})
	x.rest()
	for i := range steps {
		calls = append(calls, &simTxn{id: x.part("alpha").timers.Holder(key, fmt.Sprint("call", i)).ID()})
	}
	return calls
}

func TestScheduledCallsOfInstanceKeepTheirOrder(t *testing.T) {
	for name, event := range map[string]func(*table){
		"outage":   func(*table) {},
		"recovery": (*table).loseLog,
		"takeover": (*table).restWithTakeovers,
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			slow, fast := x.function(lines("beta/k0 read", "alpha/k0 Append")), x.function(lines("alpha/k0 Append"))
			failing := x.function(func(txn.Tx) (proto.Message, error) { return nil, txn.Errorf(errcode.NotFound, "gone") })
			opens, closes := x.now.Add(time.Second), x.now.Add(6*time.Second)
			calls := x.scheduleAll("k0", fast.At(closes), slow.At(opens), failing.At(opens),
				fast.At(opens), slow.At(closes), fast.At(closes))
			x.now = x.now.Add(time.Minute)
			event(x)
			x.restAll()
			var want []string
			for _, i := range []int{1, 3, 0, 4, 5} {
				want = append(want, calls[i].id.String())
			}
			x.wantEntries(want...)
			x.wantFree()
		})
	}
}

func TestRescheduledCallFollowsOthersWithItsTime(t *testing.T) {
	x := newTable(t)
	call := x.function(lines("alpha/k0 Append")).At(x.now.Add(time.Minute))
	x.scheduleAll("k0", call)
	x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		txn.Call(tx, txn.CancelCall("alpha", "k0", "call0"))
		txn.Call(tx, txn.ScheduleCall("alpha", "k0", "first", call))
		txn.Call(tx, txn.ScheduleCall("alpha", "k0", "call0", call))
		return &list{}, nil
	})
	x.rest()
	queue := x.part("alpha").timers
	first, second := queue.Holder("k0", "first").ID(), queue.Holder("k0", "call0").ID()
	x.restAll()
	x.wantEntries(first.String(), second.String())
	x.wantFree()
}

func TestBlockedScheduledCallDelaysOnlyItsInstance(t *testing.T) {
	for _, lost := range []bool{false, true} {
		x := newTable(t)
		x.cache("alpha/k0", "alpha/k1")
		due := x.now.Add(time.Second)
		calls := x.scheduleAll("k0", x.function(lines("beta/k0 Append")).At(due), x.function(lines("alpha/k0 Append")).At(due))
		other := x.scheduleAll("k1", x.function(lines("alpha/k1 Append")).At(due))[0]
		x.now, x.database.unreadable = due, "beta"
		x.work("alpha")
		if lost {
			x.hide("beta")
		}
		x.takeOver("alpha")
		x.rest()
		conditions := x.engines["alpha"].engine.Conditions
		early := conditions()
		x.advance(lockOverdueAfter)
		x.wantPaths(calls[1], 0, "alpha/k0")
		x.wantPaths(other, 1, "alpha/k1")
		got := conditions()
		if len(early) > 0 || len(got) != 1 || !strings.Contains(got[0].Cause, `"call0" of alpha "k0"`) ||
			!strings.Contains(got[0].Remedy, calls[0].id.String()) {
			t.Errorf("the conditions are %v, and then %v", early, got)
		}
		x.cancel(calls[0])
		x.database.unreadable = ""
		x.restAll()
		x.wantPaths(calls[0], 0, "beta/k0")
		x.wantPaths(calls[1], 1, "alpha/k0")
		x.wantPending(0)
		if got := conditions(); len(got) > 0 {
			t.Errorf("after the cancellation, the conditions are %v", got)
		}
	}
}

// A failing call needs a second attempt for its claim, which must not cost a batch either.
func TestThousandScheduledCallsOfInstanceShareBatches(t *testing.T) {
	x := newTable(t)
	var times []time.Time
	note := x.function(func(tx txn.Tx) (proto.Message, error) {
		times = append(times, tx.DueTime())
		if len(times)%10 == 0 {
			return nil, txn.Errorf(errcode.NotFound, "gone")
		}
		return &list{}, nil
	})
	steps := make([]txn.TypedStep[*list], 1000)
	for i := range steps {
		steps[i] = note.At(x.now.Add(time.Duration(1+i*7%1000) * time.Second))
	}
	x.scheduleAll("k0", steps...)
	x.now = x.now.Add(time.Hour)
	for range 5 {
		x.work("alpha")
	}
	if sorted := slices.IsSortedFunc(times, time.Time.Compare); len(times) != len(steps) || !sorted {
		t.Errorf("five batches have made %d runs; in order: %v", len(times), sorted)
	}
	x.wantFree()
}

func TestOutcomeOfLateCallKeepsItsDueTime(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.History = true
	due := x.now.Add(5 * time.Minute)
	call := x.scheduleAll("k0", x.function(lines("alpha/k0 Append")).At(due))[0]
	x.advance(time.Hour)
	recorded := &rkcyv1.Transaction{}
	x.unmarshal(x.outcomeOf(call).GetTxn(), recorded)
	if got := txnstate.DueMs(recorded); got != due.UnixMilli() {
		t.Errorf("it was due at %d, want %d", got, due.UnixMilli())
	}
}
