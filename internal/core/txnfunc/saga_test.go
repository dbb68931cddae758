package txnfunc

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func saga(run func(txn.Saga) error) txn.Function {
	return txn.NewSaga("test.F", func(s txn.Saga, in *number) (*number, error) { return in, run(s) })
}

func asSaga(f txn.Function) txn.Function {
	f.Saga = true
	return f
}

// last returns the last step of a saga.
func (w *world) last() *rkcyv1.Step {
	return w.visit.GetSaga().GetSteps()[len(w.visit.GetSaga().GetSteps())-1]
}

func TestSagaQueuesCallsInProgramOrder(t *testing.T) {
	w := newWorld(t, saga(func(s txn.Saga) error {
		txn.Call(s, add("b", 1).CompensatedBy("Subtract"))
		txn.Call(s, add("a", 1))
		return txn.Errorf(errcode.NotFound, "no")
	}))
	want(t, w.finish(), Failed, "NOT_FOUND") // the calls run although the function fails
	if !slices.Equal(w.ran, []string{"b", "a"}) || txnstate.Calls(w.visit)[0].GetCompensation() != "Subtract" {
		t.Errorf("ran %v", txnstate.Calls(w.visit))
	}
}

func TestRulesOfSagas(t *testing.T) {
	update := rkcyimpl.NewStep("counter", "a", txn.CommandUpdate, rkcyv1.Access_ACCESS_WRITE, nil, func() *number { return nil })
	for message, f := range map[string]txn.Function{
		"counter update: a saga cannot undo this step": asSaga(calling(update)),
		"test.F: a saga cannot undo this step":         asSaga(calling(txn.Invoke[*number](calling(), nil))),
		"a saga cannot be a step":                      asSaga(calling(txn.Invoke[*number](asSaga(calling()), nil).WithoutCompensation())),
		"Await needs the built-in read": saga(func(s txn.Saga) error {
			_, err := txn.Await(s, add("a", 1), time.Hour, nil)
			return err
		}),
	} {
		want(t, newWorld(t, f).run(), Invalid, "INVALID_ARGUMENT", message)
	}
}

func TestSagaFailsAtNextCallAfterIgnoredError(t *testing.T) {
	w := newWorld(t, asSaga(calling(add("a", limit+1))))
	want(t, w.finish(), Failed, "a is full")
	w.f = asSaga(calling(add("a", limit+1), add("b", 1)))
	want(t, w.run(), Failed, "a is full")
	w.f = saga(func(s txn.Saga) error {
		_, _ = txn.Call(s, add("a", limit+1)).Get()
		txn.Call(s, add("b", 1))
		return nil
	})
	want(t, w.finish(), Returned)
}

// Whatever a changed function does, its saga is not compensated.
func TestChangedSagaDiverges(t *testing.T) {
	for message, changed := range map[string]txn.Function{
		`call 1 is counter "b" Add instead of counter "a" Add`: asSaga(calling(add("b", 2), add("a", 1))),
		`call 2, counter "b" Add, has a different argument`:    asSaga(calling(add("a", 1), add("b", 9))),
		`it does not call counter "b" Add`:                     asSaga(calling(add("a", 1))),
		`call 1 is sleep instead of`:                           saga(func(s txn.Saga) error { return s.Sleep(0) }),
		`it fails before it calls counter "a" Add (no)`:        saga(func(txn.Saga) error { return errors.New("no") }),
		`(function test.F panicked)`:                           saga(func(txn.Saga) error { panic("on purpose") }),
		`between a transaction and a saga`:                     calling(add("a", 1), add("b", 2)),
	} {
		w := newWorld(t, asSaga(calling(add("a", 1), add("b", 2))))
		want(t, w.finish(), Returned)
		w.f = changed
		want(t, w.run(), Diverged, "FAILED_PRECONDITION", "function test.F", message)
		want(t, Set(nil).RunSaga(w.visit), Diverged, `no function "test.F"`)
	}
}

func TestSagaKeepsItsVersion(t *testing.T) {
	f := saga(func(s txn.Saga) error { txn.Call(s, add(fmt.Sprint("v", s.Version()), 1)); return nil })
	f.Version = 2
	w := newWorld(t, f)
	w.f.Version = 1
	want(t, w.run(), Diverged, "started with version 2", "has version 1")
	w.f.Version = 3
	want(t, w.finish(), Returned)
	if w.counters["v2"] != 1 {
		t.Errorf("got %v", w.counters)
	}
}

func TestSleepAdvancesNow(t *testing.T) {
	var before, after time.Time
	w := newWorld(t, saga(func(s txn.Saga) error {
		before = s.Now()
		err := s.Sleep(time.Minute)
		after = s.Now()
		return err
	}))
	want(t, w.run(), Suspended)
	if w.last().GetWait().GetDurationMs() != 60_000 {
		t.Errorf("the step is %v", w.last())
	}
	w.last().Result, w.visit.Saga.TimeMs = &rkcyv1.StepResult{TimeMs: 70_000}, 70_000
	want(t, w.run(), Returned)
	if before.UnixMilli() != 1000 || after.UnixMilli() != 70_000 {
		t.Errorf("the times are %v and %v", before, after)
	}
}

func TestAwait(t *testing.T) {
	awaiting := func(least uint32) txn.Function {
		return saga(func(s txn.Saga) error {
			_, err := txn.Await(s, read("a"), time.Hour, func(n *number) bool { return n.GetAttempt() >= least })
			if err == nil {
				txn.Call(s, add("b", 1))
			}
			return err
		})
	}
	w := newWorld(t, awaiting(5))
	want(t, w.finish(), Waiting)
	wait := w.last()
	wait.Result = &rkcyv1.StepResult{Error: &rkcyv1.Error{Code: errcode.NotFound}}
	want(t, w.run(), Waiting)
	wait.Result.Error.Code = errcode.DeadlineExceeded
	want(t, w.run(), Failed, "DEADLINE_EXCEEDED")
	w.counters["a"] = 5
	wait.Result = w.execute(wait)
	want(t, w.finish(), Returned)
	w.f = awaiting(6)
	want(t, w.run(), Diverged, `call 1, wait for counter "a", no longer accepts the instance`)
}

// The bytes in an Any differ from run to run if its message has a map.
func TestReplayComparesValuesInAny(t *testing.T) {
	fields := map[string]any{}
	for i := range 30 {
		fields[strconv.Itoa(i)] = i
	}
	packed := func() proto.Message {
		value, _ := structpb.NewStruct(fields)
		inner, _ := anypb.New(value)
		outer, _ := anypb.New(inner)
		return outer
	}
	for name, payload := range map[string]func() proto.Message{
		"command": packed,
		"update":  func() proto.Message { return rkcyimpl.UpdatePayload(packed(), txn.AllFields) },
	} {
		w := newWorld(t, saga(func(s txn.Saga) error {
			step := add("a", 1)
			step.Payload = payload()
			txn.Call(s, step)
			return nil
		}))
		w.run()
		w.last().Result = &rkcyv1.StepResult{}
		if out := w.run(); out.State != Returned {
			t.Errorf("%s: the replay ends with %v", name, out.Err)
		}
		fields["0"] = name
		want(t, w.run(), Diverged, "has a different argument")
	}
}
