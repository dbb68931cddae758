package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

const (
	// These are an eighth of the default limit, and of the largest request.
	testTimerBytes = defaultTimerBytes / 8
	testPadding    = 1 << 20 / 8
	// hostileAccounts is the number in the threat model.
	hostileAccounts = 50
)

func asEndUser(user string) request {
	return request{caller: txn.Caller{ID: "jwt:" + user, Name: user, EndUser: true}}
}

// sleepingSaga returns a saga that sleeps for a day in alpha, and takes that much more memory.
func (x *table) sleepingSaga(padding int) txn.TypedStep[*list] {
	return register(x.functions, true, x.paddedSleep(padding))
}

func (x *table) paddedSleep(padding int) func(txn.Tx) (proto.Message, error) {
	return func(tx txn.Tx) (proto.Message, error) {
		txn.Call(tx, notifyStep("alpha", "k1", &list{Value: make([]byte, padding)}).Trusted())
		return &list{}, tx.(txn.Saga).Sleep(24 * time.Hour)
	}
}

// wantWebhookOnTime checks that a best-effort call which r schedules is made at once.
func (x *table) wantWebhookOnTime(d *destination, r request) {
	x.t.Helper()
	d.calls = nil
	x.scheduleMany(r, 1, notifyStep("alpha", "k2", &list{}))
	x.rest()
	x.advance(time.Millisecond)
	if len(d.calls) != 1 {
		x.t.Errorf("the webhook of %q was called %d times", r.caller.Name, len(d.calls))
	}
}

func TestWaitingSagasOfRequestsDoNotDelayScheduledCalls(t *testing.T) {
	x := newTable(t)
	d := x.deadDestination()
	x.engines["alpha"].engine.env.cfg.timerBytes = testTimerBytes
	for i := range hostileAccounts {
		for range 5 {
			x.submitFunc(request{caller: asEndUser(fmt.Sprint("mallory", i)).caller, saga: true}, x.paddedSleep(testPadding))
			x.rest()
		}
	}
	if used := x.part("alpha").timers.Bytes(timers.Requested); used < testTimerBytes/2 {
		t.Fatalf("the sagas take only %d bytes", used)
	}
	// However full they make their room, it is not that of the scheduled calls.
	x.engines["alpha"].engine.env.cfg.timerBytes = testTimerBytes / 8
	x.wantWebhookOnTime(d, asEndUser("ann"))
	x.wantWebhookOnTime(d, request{})
}

func TestManyAccountsLeaveRoomForSagasOfOthers(t *testing.T) {
	x := newTable(t)
	sleep := func(s txn.Saga, call func(string) txn.Future[*list]) error {
		call("alpha/k0 Append")
		return s.Sleep(24 * time.Hour)
	}
	for i := range hostileAccounts {
		for refused := false; !refused; {
			s := x.submitSaga(asEndUser(fmt.Sprint("mallory", i)), sleep)
			x.rest()
			refused = s.response != nil
		}
	}
	if used := x.part("alpha").timers.Bytes(timers.Requested); used > defaultTimerBytes {
		t.Errorf("the sagas take %d bytes, so others would be refused", used)
	}
	s := x.submitSaga(asEndUser("ann"), sleep)
	x.rest()
	x.wantWaiting(s)
}

// A user's own scheduled sagas share a room with everybody's webhooks.
func TestScheduledSagasThatWaitDelayOnlyTheirUser(t *testing.T) {
	x := newTable(t)
	d := x.deadDestination()
	x.engines["alpha"].engine.env.cfg.timerBytes = testTimerBytes
	for range 40 {
		x.submitFunc(asEndUser("mallory"), tied(txn.ScheduleCall("alpha", "k3", "", x.sleepingSaga(testPadding))))
		x.rest()
		x.advance(time.Millisecond)
	}
	x.wantWebhookOnTime(d, asEndUser("ann"))
	if cause := x.lateCalls(); cause != "" {
		t.Errorf("a short delay is reported: %s", cause)
	}
	x.advance(2 * lateGrace)
	if cause := x.lateCalls(); !strings.Contains(cause, "scheduled sagas") {
		t.Errorf("the postponed sagas are reported as %q", cause)
	}
	for range 40 { // each day lets at least one more start
		x.advance(25 * time.Hour)
	}
	x.restAll()
	if cause := x.lateCalls(); cause != "" {
		t.Errorf("after they have run: %s", cause)
	}
	x.wantPending(0)
}
