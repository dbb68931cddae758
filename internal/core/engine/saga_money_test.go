package engine

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// resume and abandon do to a stuck saga what "txn retry" and "txn cancel --force" do. They forget its response, and
// run the engines until they are idle.
func (x *table) resume(s *simTxn)  { x.intervene(s, 0) }
func (x *table) abandon(s *simTxn) { x.intervene(s, s.last.GetSagaAttempt()) }

func (x *table) intervene(s *simTxn, abandonAttempt uint32) {
	s.responses = 0
	retry := &rkcyv1.Retry{TxnId: s.id[:], AbandonAttempt: abandonAttempt}
	x.sendToBoth(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Retry{Retry: retry}})
	x.restAll()
}

// submitSaga submits a saga whose function is run. Its call function makes the call in a line of a script.
func (x *table) submitSaga(r request, run func(s txn.Saga, call func(line string) txn.Future[*list]) error) *simTxn {
	f := txn.NewSaga("test.Money", func(s txn.Saga, _ *list) (*list, error) {
		return &list{}, run(s, func(line string) txn.Future[*list] { return txn.Call(s, parseLine(s.ID(), line)) })
	})
	x.functions[f.Name] = &f
	return x.submitCall(r, txn.Invoke[*list](f, &list{}).Step)
}

func wantKept(t *testing.T, s *simTxn, want string) {
	t.Helper()
	if got := s.last.GetError().GetDetails()[errdetail.Kept]; got != want {
		t.Errorf("the kept steps are %q, want %q", got, want)
	}
}

func TestCallersDeadlineDoesNotUndoSaga(t *testing.T) {
	for _, steps := range [][]string{
		{"alpha/k0 Append", "alpha/k1 Append noundo", "beta/k0 Append"},
		{"alpha/k0 Pay", "beta/k0 Append"},
	} {
		x := newTable(t)
		s := x.submitAs(request{saga: true, timeout: time.Millisecond}, steps...)
		x.work("alpha")
		x.now = x.now.Add(time.Second)
		before := x.now
		x.restAll()
		wantSaga(t, s, 0, "")
		x.wantPaths(s, 1, "beta/k0")
		if x.now != before {
			t.Errorf("the caller's deadline delayed the saga by %v", x.now.Sub(before))
		}
	}
}

func TestDatabaseOutageDoesNotUndoSaga(t *testing.T) {
	x := newTable(t)
	x.database.unreadable = "beta"
	s := x.submitAs(request{saga: true, timeout: time.Second}, "alpha/k0 Append", "beta/k0 Append")
	x.outage(s, func(*Config) {})
	x.database.unreadable = ""
	x.restAll()
	wantSaga(t, s, 0, "")
	x.wantPaths(s, 1, "alpha/k0", "beta/k0")
}

// After a step that cannot be undone, a failure leaves the saga stuck. It stays stuck
// across takeovers, until an operator lets it finish or abandons it.
func TestSagaHaltsAfterIrreversibleStep(t *testing.T) {
	for name, c := range map[string]struct {
		last string
		want errcode.Code
	}{
		"cancellation":  {"beta/k1 Append", errcode.Cancelled},
		"panic":         {"beta/k1 Panic", errcode.Internal},
		"ignored error": {"beta/k1 Refuse", errcode.FailedPrecondition},
		"retry period":  {"beta/k1 Pay", errcode.Unavailable},
	} {
		for _, abandon := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				x := newTable(t)
				x.provider.respond = func(c concern.Call) error {
					if c.Undoes() == "" {
						return errors.New("the provider is down")
					}
					return nil
				}
				s := x.submitSaga(request{key: "once", print: "p"}, func(_ txn.Saga, call func(string) txn.Future[*list]) error {
					call("alpha/k0 Append")
					call("alpha/k1 Append noundo")
					call(c.last)
					return nil
				})
				x.work("alpha")
				x.work("alpha")
				hidden := x.hide("beta")
				if c.want == errcode.Cancelled {
					x.cancel(s)
				}
				x.show(hidden)
				x.restAll()
				x.takeOver("beta")
				x.cancel(s) // has no effect on a halted saga
				x.restAll()
				wantSaga(t, s, c.want, errdetail.SagaStuck)
				wantKept(t, s, "2")
				x.wantPaths(s, 1, "alpha/k0", "alpha/k1")
				if len(s.stuck) != 1 || strings.Contains(s.last.GetError().GetMessage(), "were undone") {
					t.Errorf("the saga has responded with %v", s.stuck)
				}
				if abandon {
					x.abandon(s)
					wantSaga(t, s, errcode.Cancelled, errdetail.SagaCompensated)
					wantKept(t, s, "2")
					x.wantPaths(s, 0, "alpha/k0")
					x.wantPaid(s, false)
				} else if c.want == errcode.Cancelled || c.want == errcode.Unavailable {
					x.provider.respond = nil
					x.resume(s)
					wantSaga(t, s, 0, "")
					x.wantPaths(s, 1, "alpha/k0", "alpha/k1")
				}
			})
		}
	}
}

// The obvious code returns the error of the second credit. Refunding the debit would keep the first credit, and create money.
func TestErrorAfterIrreversibleStepDoesNotRefund(t *testing.T) {
	x := newTable(t)
	s := x.submitSaga(request{}, func(_ txn.Saga, call func(string) txn.Future[*list]) error {
		call("alpha/k0 Append")
		call("beta/k0 Append noundo")
		_, err := call("beta/k1 Refuse").Get()
		return err
	})
	x.restAll()
	x.takeOver("beta")
	x.resume(s) // the function returns the same error
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
	x.wantPaths(s, 1, "alpha/k0", "beta/k0")
	if n := x.engines["beta"].engine.Waiting().Stuck; n != 1 {
		t.Errorf("the status has %d stuck sagas, want 1", n)
	}
	x.abandon(s)
	wantSaga(t, s, errcode.Cancelled, errdetail.SagaCompensated)
	wantKept(t, s, "2")
	x.wantPaths(s, 0, "alpha/k0")
}

// A step that may remain, such as sending a notification, has a compensation that does nothing.
func TestErrorAfterHarmlessStepUndoesSaga(t *testing.T) {
	x := newTable(t)
	s := x.submitSaga(request{}, func(s txn.Saga, call func(string) txn.Future[*list]) error {
		call("alpha/k0 Append")
		txn.Call(s, parseLine(s.ID(), "beta/k0 Pay").CompensatedBy(txn.CommandRead))
		_, err := call("beta/k1 Refuse").Get()
		return err
	})
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
	x.wantPaths(s, 0, "alpha/k0")
}

// The first card is charged, but the response is lost, and the provider rejects the retry.
func TestRejectionAfterUnknownOutcome(t *testing.T) {
	for _, options := range []string{"", " noundo"} {
		x := newTable(t)
		x.provider.respond = func(c concern.Call) error {
			switch {
			case !strings.HasSuffix(c.IdempotencyKey(), ".1"):
				return nil
			case c.Attempt() > 1:
				return txn.Errorf(errcode.AlreadyExists, "a request with this key is in progress")
			}
			x.payment(c, c.IdempotencyKey()).paid = true
			return errors.New("time-out")
		}
		s := x.submitSaga(request{}, func(_ txn.Saga, call func(string) txn.Future[*list]) error {
			if _, err := call("alpha/k0 Pay" + options).Get(); txn.CodeOf(err) != errcode.AlreadyExists {
				return err
			}
			call("alpha/k0 Pay")
			return nil
		})
		x.restAll()
		want := []string{".Pay.1", ".Pay.1", ".Pay.1.undo", ".Pay.2"}
		if options == "" {
			wantSaga(t, s, 0, "")
		} else {
			x.provider.respond = func(concern.Call) error { return txn.Errorf(errcode.AlreadyExists, "still in progress") }
			x.resume(s) // a rejection still proves nothing
			wantSaga(t, s, errcode.AlreadyExists, errdetail.SagaStuck)
			want = []string{".Pay.1", ".Pay.1", ".Pay.1"}
		}
		if got := x.keys(); !slices.Equal(got, want) {
			t.Errorf("the provider got the calls %v, want %v", got, want)
		}
	}
}

func TestUndoOfDeleteRestoresValue(t *testing.T) {
	x := newTable(t)
	x.redefine("alpha", func(d *rkcyimpl.Concern) {
		d.ValidateCreate = func(_ concern.Context, m proto.Message) error {
			m.(*enginetest.List).Paths = nil
			return nil
		}
	})
	deposit := x.send(time.Hour, "alpha/k0 Append")
	s := x.submitAs(request{saga: true}, "alpha/k0 delete", "beta/k0 Refuse")
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
	x.wantPaths(deposit, 1, "alpha/k0")
}

// Deleting the account would destroy the credit, although the saga would report it as kept.
func TestUndoOfCreateKeepsIrreversibleStep(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{saga: true}, "alpha/n0 create", "alpha/n0 Append noundo", "beta/k0 Refuse")
	x.restAll()
	x.abandon(s)
	wantSaga(t, s, errcode.Cancelled, errdetail.SagaStuck)
	x.wantPaths(s, 2, "alpha/n0")
}

// Undoing a create discards the saga's own later changes, but never those of another transaction.
func TestUndoOfCreateKeepsOtherChanges(t *testing.T) {
	for _, other := range [][]string{nil, {"alpha/n0 Append"}, {"alpha/n0 delete", "alpha/n0 create"}} {
		x := newTable(t)
		s := x.submitAs(request{saga: true}, "alpha/n0 create", "beta/k0 Append", "alpha/n0 Append", "alpha/n0 Append", "beta/k0 Refuse")
		x.work("alpha")
		var last *simTxn
		for _, line := range other {
			last = x.send(time.Hour, line)
		}
		x.restAll()
		if last == nil {
			wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
			x.wantPaths(s, 0, "alpha/n0")
			continue
		}
		wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
		x.abandon(s)
		wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
		wantKept(t, s, "1")
		x.wantPaths(last, 1, "alpha/n0")
		x.wantFree()
	}
}

// The log is lost after the transaction has ended in beta, but before alpha, which coordinates its key, has learned that.
func TestRecoveryKeepsOutcomeInTransit(t *testing.T) {
	for _, r := range []request{{saga: true}, {accepted: true}} {
		x := newTable(t)
		r.key, r.print = "order", "p"
		steps := []string{"beta/k0 Append", "beta/k1 Append <0"}
		s := x.submitAs(r, steps...)
		x.work("alpha")
		x.work("alpha")
		if x.part("alpha").isLocked() {
			t.Error("pausing the coordinator partition would hold back the databases")
		}
		x.work("beta")
		x.work("beta") // has loaded the second instance
		wantCode(t, s, 0)
		x.loseLog()
		retry := x.submitAs(r, steps...)
		x.restAll()
		wantCode(t, retry, 0)
		x.wantPaths(s, 1, "beta/k0", "beta/k1")
		x.wantPaths(retry, 0, "beta/k0", "beta/k1")
		x.wantPending(0)
	}
}

// A saga that has taken money must not wait for the end of unrelated timers, which may be days away.
func TestFullTimersDoNotHoldUpStartedSaga(t *testing.T) {
	for name, wait := range map[string]func(txn.Saga, func(string) txn.Future[*list]) error{
		"sleep": func(s txn.Saga, _ func(string) txn.Future[*list]) error { return s.Sleep(time.Second) },
		"call":  func(_ txn.Saga, call func(string) txn.Future[*list]) error { call("beta/k0 Pay"); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.engines["beta"].engine.env.cfg.timerBytes = 1
			x.submitAs(request{notBefore: x.now.Add(week)}, "beta/k0 Append")
			s := x.submitSaga(request{}, func(s txn.Saga, call func(string) txn.Future[*list]) error {
				call("alpha/k0 Append")
				call("beta/k1 Append")
				return wait(s, call)
			})
			for range 3 {
				x.advance(time.Minute)
			}
			wantSaga(t, s, 0, "")
		})
	}
}

// Sagas that have begun may exceed the limit for timers, so new ones must be rejected before their first effect.
func TestWaitingSagasAreBounded(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.timerBytes = 1
	submit := func() *simTxn {
		defer x.rest()
		return x.submitSaga(request{}, func(s txn.Saga, call func(string) txn.Future[*list]) error {
			call("alpha/k0 Append")
			return s.Sleep(time.Hour)
		})
	}
	first, second := submit(), submit()
	wantSaga(t, second, errcode.ResourceExhausted, "")
	x.wantPaths(second, 0, "alpha/k0")
	x.restAll()
	wantSaga(t, first, 0, "")
	x.wantFree()
}
