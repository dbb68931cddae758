package engine

import (
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// notifyCommand returns a best-effort command, which notifyStep calls.
func notifyCommand(within time.Duration, receive func(concern.Call, *list) error) rkcyimpl.Command {
	call := func(ctx concern.Call, _, in proto.Message) (proto.Message, error) {
		return &list{}, receive(ctx, in.(*list))
	}
	return rkcyimpl.Command{
		Name: "Notify", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
		External: &rkcyimpl.External{BestEffort: true, Within: within, Call: call},
	}
}

func notifyStep(concern, key string, in *list) txn.TypedStep[*list] {
	step := rkcyimpl.NewStep(concern, key, "Notify", rkcyv1.Access_ACCESS_READ, in, func() *list { return &list{} })
	return rkcyimpl.AsExternal(step)
}

// destination receives the best-effort calls of alpha. Those of k0 fail while it is dead.
type destination struct {
	dead  bool
	calls []concern.Call
	times []time.Time
}

func (x *table) deadDestination() *destination {
	d := &destination{dead: true}
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		def.Commands = append(def.Commands, notifyCommand(0, func(call concern.Call, _ *list) error {
			d.calls, d.times = append(d.calls, call), append(d.times, x.now)
			if d.dead && call.Key() == "k0" {
				return errors.New("no connection")
			}
			return nil
		}))
	})
	return d
}

// wantOneDayOfRetries checks that all calls were attempts at one, and backed off to an hour.
func (d *destination) wantOneDayOfRetries(t *testing.T) {
	t.Helper()
	for i, call := range d.calls {
		if call.IdempotencyKey() != d.calls[0].IdempotencyKey() || call.Attempt() != i+1 {
			t.Fatalf("call %d is attempt %d, with the key %s", i+1, call.Attempt(), call.IdempotencyKey())
		}
	}
	n := len(d.times)
	first, last, all := d.times[1].Sub(d.times[0]), d.times[n-1].Sub(d.times[n-2]), d.times[n-1].Sub(d.times[0])
	if first > time.Second || last < time.Hour/2 || last > time.Hour || all < 23*time.Hour || all > 24*time.Hour {
		t.Errorf("%d calls took %v; the first pause %v, and the last %v", n, all, first, last)
	}
}

func TestSagaHandlesFailureOfBestEffortCall(t *testing.T) {
	x := newTable(t)
	d := x.deadDestination()
	s := x.submitFunc(asSaga, func(tx txn.Tx) (proto.Message, error) {
		if _, err := txn.Call(tx, notifyStep("alpha", "k0", &list{})).Get(); txn.CodeOf(err) != errcode.Unavailable {
			return nil, err
		}
		return callLine(tx, "beta/k0 Append").Get()
	})
	x.restAll()
	wantSaga(t, s, 0, "")
	x.wantPaths(s, 1, "beta/k0")
	d.wantOneDayOfRetries(t)
	x.wantFree()
}

func TestSagaIsUndoneAfterBestEffortCall(t *testing.T) {
	for key, want := range map[string]errcode.Code{"k0": errcode.Unavailable, "k1": errcode.FailedPrecondition} {
		x := newTable(t)
		x.deadDestination()
		s := x.submitFunc(asSaga, tied(
			parseLine(x.nextID(), "beta/k0 Append"), notifyStep("alpha", key, &list{}), parseLine(x.nextID(), "beta/k1 Refuse")))
		x.restAll()
		wantSaga(t, s, want, errdetail.SagaCompensated)
		x.wantPaths(s, 0, "beta/k0")
		x.wantFree()
	}
}

func TestScheduledBestEffortCallEndsWithoutOperator(t *testing.T) {
	x := newTable(t)
	d := x.deadDestination()
	x.submitStep(txn.ScheduleCall("beta", "k1", "", notifyStep("alpha", "k0", &list{})))
	x.restAll()
	d.wantOneDayOfRetries(t)
	x.wantDispositions("alpha")
	x.wantDispositions("beta")
	x.wantPending(0)
}

// The gap between the versions is all that tells the two instances apart, so it must survive the loss of memory and of the log.
func TestBestEffortCallDoesNotReachSuccessor(t *testing.T) {
	for name, event := range map[string]func(*table){
		"nothing":  func(*table) {},
		"recovery": (*table).loseLog,
		"takeover": func(x *table) { x.takeOver("alpha") },
	} {
		for _, timer := range []string{"alpha", "beta"} {
			t.Run(name+"/"+timer, func(t *testing.T) {
				x := newTable(t)
				d := x.deadDestination()
				x.submitStep(txn.ScheduleCall(timer, "k0", "", notifyStep("alpha", "k0", &list{})))
				x.advance(time.Minute)
				x.rest()
				for _, line := range []string{"alpha/k0 delete", "alpha/k0 create"} {
					s := x.send(0, line)
					x.rest()
					wantCode(t, s, 0)
					x.flush()
					event(x)
				}
				before := len(d.calls)
				x.restAll()
				if before == 0 || len(d.calls) > before {
					t.Errorf("the instance has had %d calls, and its successor %d", before, len(d.calls)-before)
				}
				x.wantDispositions("alpha")
				x.wantPending(0)
			})
		}
	}
}

func TestInstancesScheduleBestEffortCallsForEachOther(t *testing.T) {
	x := newTable(t)
	d := x.deadDestination()
	x.redefine("beta", func(def *rkcyimpl.Concern) {
		def.Commands = append(def.Commands, notifyCommand(0, func(call concern.Call, _ *list) error {
			d.calls = append(d.calls, call)
			return nil
		}))
	})
	s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		txn.Call(tx, txn.ScheduleCall("alpha", "k1", "", notifyStep("beta", "k1", &list{})))
		txn.Call(tx, txn.ScheduleCall("beta", "k1", "", notifyStep("alpha", "k1", &list{})))
		return &list{}, nil
	})
	x.restAll()
	wantCode(t, s, 0)
	if len(d.calls) != 2 {
		t.Errorf("got %d calls, want 2", len(d.calls))
	}
	x.wantFree()
}

// Retries wait in the database. An outage that outlasts their whole period does not end them.
func TestScheduledBestEffortCallsTakeNoMemoryBetweenAttempts(t *testing.T) {
	const calls = 50
	for name, event := range map[string]func(*table){
		"recovery": (*table).loseLog,
		"takeover": func(x *table) { x.takeOver("alpha") },
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			d := x.deadDestination()
			x.scheduleMany(request{}, calls, notifyStep("alpha", "k0", &list{}))
			x.flush()
			for range 8 {
				x.advance(time.Hour)
				x.flush()
			}
			x.wantInMemory(0)
			x.wantPending(calls)
			keys := map[string]bool{}
			for _, call := range d.calls {
				keys[call.IdempotencyKey()] = true
			}
			event(x)
			x.now, d.dead, d.calls = x.now.Add(month), false, nil
			x.restAll()
			for _, call := range d.calls {
				delete(keys, call.IdempotencyKey())
			}
			if len(d.calls) != calls || len(keys) > 0 {
				t.Errorf("%d calls have arrived, and %d keys are missing", len(d.calls), len(keys))
			}
			x.wantPending(0)
		})
	}
}

// The destination may be another customer's, so its retries must not use up the user's quota. They are limited nevertheless.
func TestDeadDestinationDoesNotFailTransactionsOfEndUser(t *testing.T) {
	const size = 16 << 10
	x := newTable(t)
	x.deadDestination()
	alice := request{caller: txn.Caller{ID: "jwt:alice", Name: "alice", EndUser: true}}
	for range txnstate.UserCallBytes/size + 10 {
		s := x.scheduleMany(alice, 1, notifyStep("alpha", "k0", &list{Value: make([]byte, size)}))
		x.rest()
		if err := s.response.GetError(); s.response == nil || err != nil {
			t.Fatalf("with %d bytes of retries: %v", x.part("alpha").timers.CallBytes(), err)
		}
	}
	retries := x.part("alpha").timers
	if retries.CallBytes() < txnstate.UserCallBytes/2 || retries.CallBytes() > txnstate.UserCallBytes || retries.Len() > retries.Calls() {
		t.Errorf("%d retries take %d bytes, among %d timers", retries.Calls(), retries.CallBytes(), retries.Len())
	}
	x.wantDispositions("alpha")
}

func TestSagasWithDeadDestinationLeaveRoomForOthers(t *testing.T) {
	const limit = 64 << 10
	x := newTable(t)
	x.deadDestination()
	x.engines["alpha"].engine.env.cfg.timerBytes = limit
	var last *simTxn
	for range 50 {
		last = x.submitFunc(asSaga, tied(notifyStep("alpha", "k0", &list{})))
		x.rest()
	}
	wantCode(t, last, errcode.Unavailable)
	healthy := x.submitFunc(asSaga, tied(notifyStep("alpha", "k1", &list{})))
	x.rest()
	wantCode(t, healthy, 0)
	if bytes := x.part("alpha").timerBytes(); bytes == 0 || bytes > limit/2 {
		t.Errorf("the sagas take %d bytes", bytes)
	}
}

// After repeated crashes, few calls run at a time, so one that hangs must give way soon.
func TestBestEffortCallIsShortWhileAttemptsAreRecorded(t *testing.T) {
	x := newTable(t)
	d := x.deadDestination()
	x.makeLethal(true)
	for crashes := range recordAfterCrashes + 1 {
		x.submitFunc(asSaga, tied(notifyStep("alpha", "k1", &list{})))
		x.advance(time.Second)
		deadline, _ := d.calls[crashes].Deadline()
		if short := time.Until(deadline) <= time.Second; short != (crashes == recordAfterCrashes) {
			t.Errorf("after %d crashes, the call has %v left", crashes, time.Until(deadline))
		}
		x.takeOver("alpha")
	}
}

func TestOnlyBestEffortCommandCanBeScheduled(t *testing.T) {
	x := newTable(t)
	s := x.submitStep(txn.ScheduleCall("beta", "k0", "", parseLine(x.nextID(), "beta/k0 Pay")))
	x.restAll()
	wantCode(t, s, errcode.InvalidArgument)
	if message := s.response.GetError().GetMessage(); !strings.Contains(message, "best_effort") {
		t.Errorf("the error has no remedy: %s", message)
	}
}
