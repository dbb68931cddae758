package engine

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// counter returns a function that counts its commits in beta/k0, and the way to read that count.
func (x *table) counter() (call txn.TypedStep[*list], runs func() int) {
	entries := func() int {
		s := x.send(0, "beta/k0 read")
		x.rest()
		l := &list{}
		x.unmarshal(scriptResults(s.response, false, 1)[0].GetValue(), l)
		return len(l.GetPaths())
	}
	before := entries()
	return x.function(lines("beta/k0 Append")).At(x.now.Add(month)), func() int {
		x.restAll()
		x.wantPending(0)
		x.wantFree()
		return entries() - before
	}
}

func (x *table) schedule(key, name string, call txn.AnyStep) {
	x.t.Helper()
	s := x.submitStep(txn.ScheduleCall("alpha", key, name, call))
	x.rest()
	wantCode(x.t, s, 0)
}

// whereCallsAre lists the ways in which a call can be kept.
func whereCallsAre() map[string]func(*table) {
	return map[string]func(*table){
		"in memory":        func(*table) {},
		"in the database":  (*table).flush,
		"after a takeover": func(x *table) { x.flush(); x.takeOver("alpha") },
		"after a recovery": func(x *table) { x.flush(); x.loseLog() },
	}
}

func TestDeleteCancelsNamedCalls(t *testing.T) {
	for name, settle := range whereCallsAre() {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			call, runs := x.counter()
			x.schedule("k0", "expiry", call)
			x.schedule("k0", "reminder", call)
			x.schedule("k1", "expiry", call)
			settle(x)
			s := x.send(0, "alpha/k0 delete")
			x.rest()
			wantCode(t, s, 0)
			x.send(0, "alpha/k0 create")
			if got := runs(); got != 1 {
				t.Errorf("%d calls have run, want only that of the other instance", got)
			}
		})
	}
}

func TestDeleteSparesExemptCalls(t *testing.T) {
	for name, settle := range whereCallsAre() {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			call, runs := x.counter()
			x.schedule("k0", "", call)
			x.schedule("k0", "outlives", txn.Outliving(call))
			x.schedule("k0", "replaced", call)
			x.schedule("k0", "old", call)
			x.flush()
			for _, row := range x.database.calls.All() {
				if s := row.GetScheduled(); s.GetName() == "old" { // as 0.1.0 has stored it
					s.EndsWithInstance = false
				}
			}
			settle(x)
			x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
				txn.Call(tx, txn.ScheduleCall("alpha", "k0", "replaced", call))
				callLine(tx, "alpha/k0 delete")
				txn.Call(tx, txn.ScheduleCall("alpha", "k0", "later", call))
				return &list{}, nil
			})
			if got := runs(); got != 5 {
				t.Errorf("%d calls have run, want 5", got)
			}
		})
	}
}

func TestAbortedDeleteCancelsNothing(t *testing.T) {
	x := newTable(t)
	call, runs := x.counter()
	x.schedule("k0", "expiry", call)
	x.flush()
	s := x.send(0, "alpha/k0 delete", "beta/k1 Refuse")
	if got := runs(); got != 1 || s.response.GetError() == nil {
		t.Errorf("%d calls have run after the response %v", got, s.response)
	}
}

func TestDeleteFailsIfStoredCallsCannotBeRead(t *testing.T) {
	x := newTable(t)
	call, runs := x.counter()
	x.schedule("k0", "expiry", call)
	x.flush()
	x.cache("alpha/k0")
	x.part("alpha").instances.Retain("k0")
	x.database.unreadable = "alpha"
	s := x.send(0, "alpha/k0 delete")
	x.rest()
	wantCode(t, s, errcode.Unavailable)
	x.database.unreadable = ""
	x.part("alpha").instances.Release("k0")
	if got := runs(); got != 1 {
		t.Errorf("%d calls have run, want 1", got)
	}
}

func TestDeletesOfOneTransactionShareTheirQuery(t *testing.T) {
	x := newTable(t)
	call, runs := x.counter()
	x.schedule("k0", "expiry", call)
	x.schedule("k1", "expiry", call)
	x.flush()
	x.cache("alpha/k0", "alpha/k1")
	x.part("alpha").instances.Retain("k0")
	x.part("alpha").instances.Retain("k1")
	x.database.held = true
	x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		callLine(tx, "alpha/k0 delete")
		callLine(tx, "alpha/k1 delete")
		return &list{}, nil
	})
	x.rest()
	if n := len(x.part("alpha").loads.listings); n != 2 {
		t.Errorf("the calls of %d instances are being read, want 2", n)
	}
	x.database.held = false
	x.part("alpha").instances.Release("k0")
	x.part("alpha").instances.Release("k1")
	if got := runs(); got != 0 {
		t.Errorf("%d calls have run", got)
	}
}

// deleteAndFail submits a saga that takes a step, sleeps for a minute, and fails.
func (x *table) deleteAndFail(step txn.TypedStep[*list]) *simTxn {
	s := x.submitCall(request{}, register(x.functions, true, func(tx txn.Tx) (proto.Message, error) {
		if _, err := txn.Call(tx, step).Get(); err != nil {
			return nil, err
		}
		if err := tx.(txn.Saga).Sleep(time.Minute); err != nil {
			return nil, err
		}
		return nil, txn.Errorf(errcode.FailedPrecondition, "the saga fails on purpose")
	}).Step)
	x.rest()
	return s
}

func deleteStep() txn.TypedStep[*list] { return itemStep("alpha", txn.CommandDelete, item{key: "k0"}) }

func TestUndoOfDeleteRestoresCalls(t *testing.T) {
	steps := map[string]func(*table) txn.TypedStep[*list]{
		"command": func(*table) txn.TypedStep[*list] { return deleteStep() },
		"function": func(x *table) txn.TypedStep[*list] {
			return x.function(lines("alpha/k0 delete")).CompensatedBy(x.function(lines("alpha/k0 create")).Function)
		},
	}
	for where, settle := range whereCallsAre() {
		for kind, step := range steps {
			t.Run(kind+" "+where, func(t *testing.T) {
				x := newTable(t)
				call, runs := x.counter()
				x.schedule("k0", "expiry", call)
				settle(x)
				s := x.deleteAndFail(step(x))
				x.flush()
				if n := len(x.database.calls.All()); n != 0 {
					t.Errorf("the deleted instance has %d calls", n)
				}
				for timer := range x.part("alpha").timers.All() {
					if wire := timer.Visit.GetTxn().GetWire(); wire != txnstate.WireRestoresCalls {
						t.Errorf("the saga has the protocol version %d, so an old processor could undo it", wire)
					}
				}
				settle(x)
				x.advance(time.Minute)
				x.flush()
				rows := x.database.calls.All()
				if len(rows) != 1 || rows[0].GetNotBeforeMs() != call.NotBefore.UnixMilli() || len(rows[0].GetSecret()) == 0 {
					t.Fatalf("the undo has left the calls %v", rows)
				}
				if bytes.Contains(x.outcomeOf(s).GetCalls(), []byte("expiry")) {
					t.Error("the history of the saga has the request of the call")
				}
				if got := runs(); got != 1 {
					t.Errorf("%d calls have run, want 1", got)
				}
			})
		}
	}
}

func TestUndoOfDeleteKeepsNewerCall(t *testing.T) {
	x := newTable(t)
	call, runs := x.counter()
	x.schedule("k0", "expiry", call)
	x.deleteAndFail(deleteStep())
	x.schedule("k0", "expiry", txn.Outliving(x.function(lines("beta/k0 Append", "beta/k0 Append")).At(x.now.Add(month))))
	x.flush()
	if got := runs(); got != 2 {
		t.Errorf("the calls have made %d entries, want the 2 of the newer one", got)
	}
}

// The database still has the row of a call that the previous owner has cancelled.
func TestUndoOfDeleteRestoresNoCallThatHadEnded(t *testing.T) {
	x := newTable(t)
	call, runs := x.counter()
	x.schedule("k0", "expiry", call)
	x.flush()
	x.submitStep(txn.CancelCall("alpha", "k0", "expiry"))
	x.rest()
	x.takeOver("alpha")
	wantCode(t, x.deleteAndFail(deleteStep()), errcode.Unavailable)
	x.flush()
	s := x.deleteAndFail(deleteStep())
	if got := runs(); got != 0 {
		t.Errorf("%d calls have run", got)
	}
	wantCode(t, s, errcode.FailedPrecondition)
}

func TestSagaCannotDeleteMoreCallsThanItCouldRestore(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.limits.record = 400_000
	call := x.function(lines("beta/k0 Append")).At(x.now.Add(month))
	x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		for i := range 300 {
			txn.Call(tx, txn.ScheduleCall("alpha", "k0", fmt.Sprint("call", i), call))
		}
		return &list{}, nil
	})
	x.flush()
	wantTooLarge(t, x.deleteAndFail(deleteStep()))
	s := x.send(0, "alpha/k0 delete")
	x.flush()
	wantCode(t, s, 0)
	x.wantPending(0)
}
