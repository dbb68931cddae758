package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

var reservePayConfirm = []string{"alpha/k0 Append", "beta/k0 Pay", "beta/k0 Append <1"}

// wantPaid checks whether the payment of s was made and not refunded.
func (x *table) wantPaid(s *simTxn, want bool) {
	x.t.Helper()
	for _, p := range x.provider.payments {
		if p.by == s.id && (p.paid && !p.refunded) != want {
			x.t.Errorf("the payment is %+v", *p)
		}
	}
	if want && len(x.provider.payments) == 0 {
		x.t.Error("no payment was made")
	}
}

func (x *table) keys() (keys []string) {
	for _, c := range x.provider.calls {
		keys = append(keys, strings.TrimPrefix(c.IdempotencyKey(), c.TxnID().String()))
	}
	return keys
}

// An external call runs after the preceding steps have committed. It is repeated with the same key
// after errors and takeovers until it succeeds, and later steps receive its result.
func TestExternalCall(t *testing.T) {
	x := newTable(t)
	failures := 3
	x.provider.respond = func(c concern.Call) error {
		if x.paths("alpha/k0", x.edge.txns[c.TxnID()]) != 1 || x.part("beta").locks.Entries() > 0 {
			t.Error("the previous step has not committed, or a lock is held")
		}
		failures--
		if failures >= 0 {
			return fmt.Errorf("broken line")
		}
		return nil
	}
	s := x.submitAs(request{saga: true}, reservePayConfirm...)
	x.work("alpha")
	x.work("beta") // requests the call
	if len(x.provider.calls) > 0 || len(x.engines["beta"].calls) != 1 {
		t.Fatal("the call was made before the commit, or was not requested")
	}
	x.takeOver("beta") // the next owner requests it again
	x.restAll()
	wantSaga(t, s, 0, "")
	if got := x.keys(); !slices.Equal(got, []string{".Pay.1", ".Pay.1", ".Pay.1", ".Pay.1"}) {
		t.Errorf("keys %v", got)
	}
	if c := x.provider.calls[3]; c.Attempt() != 4 || c.Undoes() != "" || c.Key() != "k0" || c.Step().Concern() != "beta" {
		t.Errorf("attempt %d of %s", c.Attempt(), c.Key())
	}
	if got := valueOf(s, 2); !strings.Contains(got, s.id.String()+".Pay.1") {
		t.Errorf("the last step got %q", got)
	}
	x.wantPaths(s, 1, "alpha/k0", "beta/k0")
	x.wantPaid(s, true)
	x.wantFree()
	if got := x.now.Sub(time.UnixMilli(1_000_000)); got != (200+400+800)*time.Millisecond {
		t.Errorf("the pauses took %v", got)
	}
}

// A call that is rejected on its first attempt needs no compensation. A call whose effect is
// unknown is compensated.
func TestExternalCallFails(t *testing.T) {
	declined := txn.Errorf(errcode.FailedPrecondition, "declined")
	for name, c := range map[string]struct {
		answer func(x *table, s *simTxn, call concern.Call) error // runs after the payment is made
		during func(x *table, s *simTxn)                          // runs while the call is pending
		code   errcode.Code
		keys   []string
	}{
		"rejected": {func(*table, *simTxn, concern.Call) error { return declined }, nil, errcode.FailedPrecondition, []string{".Pay.1"}},
		"rejected after an error": {func(_ *table, _ *simTxn, call concern.Call) error {
			if call.Attempt() == 1 {
				return fmt.Errorf("time-out")
			}
			return declined
		}, nil, errcode.FailedPrecondition, []string{".Pay.1", ".Pay.1", ".Pay.1.undo"}},
		"rejected after a takeover": {func(*table, *simTxn, concern.Call) error { return declined },
			func(x *table, _ *simTxn) { x.takeOver("beta") },
			errcode.FailedPrecondition, []string{".Pay.1", ".Pay.1.undo"}},
		"no response": {func(*table, *simTxn, concern.Call) error { return fmt.Errorf("time-out") }, nil, errcode.Unavailable, nil},
		"cancelled during the call": {nil, func(x *table, s *simTxn) {
			calls := x.engines["beta"].calls
			x.engines["beta"].calls = nil
			x.cancel(s)
			x.work("beta")
			x.engines["beta"].calls = calls
		}, errcode.Cancelled, []string{".Pay.1", ".Pay.1.undo"}},
		"cancelled in a pause": {func(x *table, s *simTxn, _ concern.Call) error {
			x.cancel(s)
			return fmt.Errorf("time-out")
		}, nil, errcode.Cancelled, []string{".Pay.1", ".Pay.1.undo"}},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			s := x.submitAs(request{saga: true}, reservePayConfirm...)
			x.provider.respond = func(call concern.Call) error {
				if call.Undoes() != "" {
					if call.Undoes() != s.id.String()+".Pay.1" {
						t.Errorf("undoes %s", call.Undoes())
					}
					return nil
				}
				if c.answer == nil {
					return nil
				}
				x.payment(call, call.IdempotencyKey()).paid = c.code != errcode.FailedPrecondition ||
					call.Attempt() == 1 && c.keys[len(c.keys)-1] != ".Pay.1"
				return c.answer(x, s, call)
			}
			x.work("alpha")
			x.work("beta")
			if c.during != nil {
				c.during(x, s)
			}
			x.restAll()
			wantSaga(t, s, c.code, errdetail.SagaCompensated)
			x.wantPaths(s, 0, "alpha/k0", "beta/k0")
			x.wantPaid(s, false)
			x.forget()
			x.wantFree()
			if got := x.keys(); c.keys != nil && !slices.Equal(got, c.keys) {
				t.Errorf("calls %v, want %v", got, c.keys)
			}
			if took := x.now.Sub(time.UnixMilli(1_000_000)) - 48*time.Hour; c.keys == nil &&
				(took < 9*time.Minute || took > txnlimit.DefaultWithin) {
				t.Errorf("given up after %v", took)
			}
		})
	}
}

func TestReplayedRefusalAfterTakeoverNeedsNoOperator(t *testing.T) {
	for replays, want := range map[bool]string{true: errdetail.SagaCompensated, false: errdetail.SagaStuck} {
		x := newTable(t)
		refusal := txn.Errorf(errcode.FailedPrecondition, "declined").With(errdetail.Outcome, errdetail.OutcomeKept)
		if replays {
			refusal = refusal.With(errdetail.StoredResponse, "true")
		}
		x.provider.respond = func(concern.Call) error { return refusal }
		reserve, pay := parseLine(x.nextID(), "alpha/k0 Append"), parseLine(x.nextID(), "beta/k0 Pay")
		s := x.submitFunc(request{saga: true}, tied(reserve, pay.WithoutCompensation()))
		x.work("alpha")
		x.work("beta") // requests the call
		x.takeOver("beta")
		x.restAll()
		wantSaga(t, s, errcode.FailedPrecondition, want)
		if e := s.response.GetError(); e.GetDetails()[errdetail.StoredResponse] != "" || e.GetDetails()[errdetail.Outcome] != "" {
			t.Errorf("the saga passes the service's markers on: %v", e)
		}
	}
}

// A call whose result does not fit in a record is compensated.
func TestExternalResultIsTooLarge(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{saga: true}, "beta/k0 Pay", "alpha/k0 Append <0")
	x.work("beta")
	c := x.engines["beta"].calls[0]
	x.engines["beta"].calls = nil
	x.payment(c.Context, c.Context.IdempotencyKey()).paid = true
	x.engines["beta"].engine.executor.finishCall(&driver.CallResult{Call: c.Call, Value: make([]byte, txnlimit.MaxRecordBytes)})
	x.restAll()
	wantSaga(t, s, errcode.InvalidArgument, errdetail.SagaCompensated)
	x.wantPaid(s, false)
	for tp, records := range x.brokers.log {
		for _, r := range records {
			if len(r.Value) > txnlimit.MaxRecordBytes {
				t.Errorf("%v has a record of %d bytes", tp, len(r.Value))
			}
		}
	}
	x.wantFree()
}

// A refund is retried for as long as the provider is unavailable. Repeated rejections leave the
// saga stuck until an operator retries it.
func TestExternalCompensation(t *testing.T) {
	x := newTable(t)
	unavailable, reject := 50, 10
	x.provider.respond = func(c concern.Call) error {
		switch {
		case c.Undoes() == "":
			return nil
		case unavailable > 0:
			unavailable--
			return txn.Errorf(errcode.Unavailable, "unavailable")
		case reject > 0:
			reject--
			return txn.Errorf(errcode.FailedPrecondition, "no")
		}
		return nil
	}
	s := x.submitAs(request{saga: true}, "beta/k0 Pay", "alpha/k0 Refuse")
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
	if unavailable+reject > 0 {
		t.Errorf("%d outages and %d rejections were not used", unavailable, reject)
	}
	x.wantPaid(s, true)
	x.takeOver("beta")
	x.retry(s)
	s.responses = 0
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
	x.wantPaid(s, false)
	x.wantFree()
}

func TestWaitingCountsRefundThatKeepsFailing(t *testing.T) {
	x := newTable(t)
	x.provider.respond = func(c concern.Call) error {
		if c.Undoes() == "" {
			return nil
		}
		return txn.Errorf(errcode.Unavailable, "unavailable")
	}
	x.submitAs(request{saga: true}, "beta/k0 Pay", "alpha/k0 Refuse")
	x.rest()
	for want := range 2 {
		if got := x.engines["beta"].engine.Waiting(); got.Calls != 1 || got.OverdueUndos != want {
			t.Errorf("got %+v, want one call, and %d overdue", got, want)
		}
		for range 2 * txnlimit.DefaultWithin / time.Second { // one jump would count as an outage of the platform
			x.advance(time.Second)
		}
	}
}

// No call is made if the step is skipped, its instance is missing, its precondition fails, or the
// timers are full.
func TestExternalCallIsNotMade(t *testing.T) {
	x := newTable(t)
	skipped := x.submitAs(request{saga: true}, "alpha/k0 Look", "beta/k0 Pay ~0")
	x.restAll()
	wantSaga(t, skipped, 0, "")
	if valueOf(skipped, 0) == "" || valueOf(skipped, 1) != "" {
		t.Error("not skipped")
	}
	absent := x.submitAs(request{saga: true}, "beta/none0 Pay")
	x.restAll()
	wantSaga(t, absent, errcode.NotFound, "")
	versioned := x.submitAs(request{saga: true, require: &txn.Precondition{Versions: []uint64{77}}}, "beta/k0 Pay")
	x.restAll()
	wantSaga(t, versioned, errcode.FailedPrecondition, "")
	x.engines["beta"].engine.env.cfg.timerBytes = -1
	full := x.submitAs(request{saga: true}, "beta/k0 Pay")
	x.restAll()
	wantSaga(t, full, errcode.ResourceExhausted, "")
	if len(x.provider.calls) > 0 {
		t.Errorf("calls %v", x.keys())
	}
	x.wantFree()
}

// Only a saga can make an external call, even if the caller does not know that the command makes one.
func TestExternalCallIsMisplaced(t *testing.T) {
	x := newTable(t)
	pay := parseLine(txn.ID{}, "beta/k0 Pay")
	unmarked := pay
	unmarked.IsExternal = false
	inner := register(x.functions, false, tied(unmarked)).WithoutCompensation()
	for name, call := range map[string]txn.Step{
		"command":            unmarked.Step,
		"function":           register(x.functions, false, tied(pay)).Step,
		"unmarked":           inner.Step,
		"function in a saga": register(x.functions, true, tied(inner)).Step,
	} {
		s := x.submitCall(request{}, call)
		x.restAll()
		wantCode(t, s, errcode.InvalidArgument)
		if !strings.Contains(s.errorMessage(), "saga") {
			t.Errorf("%s: %v", name, s.response)
		}
	}
	if len(x.provider.calls) > 0 {
		t.Errorf("calls %v", x.keys())
	}
	x.wantFree()
}

func TestOnlyStaffSeeWhyExternalCallOfEndUserFailed(t *testing.T) {
	for _, code := range []errcode.Code{errcode.Unavailable, errcode.FailedPrecondition} {
		x := newTable(t)
		x.provider.respond = func(c concern.Call) error {
			if c.Undoes() != "" {
				return nil
			}
			return txn.Errorf(code, "the secret cause")
		}
		user := txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true}
		s := x.submitSaga(request{caller: user}, func(_ txn.Saga, call func(string) txn.Future[*list]) error {
			_, err := call("beta/k0 Pay").Get()
			return txn.Errorf(code, "no payment: %w", err)
		})
		x.restAll()
		wantCode(t, s, code)
		own, staff := s.response.GetError().String(), txnstate.StaffError(s.response).GetMessage()
		if strings.Contains(own, "secret") || !strings.Contains(staff, "the secret cause") {
			t.Errorf("the end user sees %q, and staff see %q", own, staff)
		}
	}
}
