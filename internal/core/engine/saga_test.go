package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var sagaOf3 = []string{"alpha/k0 Append", "beta/k0 Append <0", "alpha/k1 Append <1"}

// sagaThatFails fails at its fourth visit, so the first three are undone.
var sagaThatFails = []string{"alpha/k0 Append", "beta/k0 Append <0", "alpha/k1 Append <1", "beta/k1 Refuse <2"}

func wantSaga(t *testing.T, s *simTxn, code errcode.Code, detail string) {
	t.Helper()
	wantCode(t, s, code)
	if got := s.response.GetError().GetDetails()[errdetail.Saga]; got != detail {
		t.Errorf("saga is %q, want %q: %v", got, detail, s.response)
	}
}

// Other transactions see the effects of a saga's visit before the next visit runs.
func TestSagaCommitsVisitByVisit(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{saga: true}, sagaOf3...)
	x.work("alpha")
	x.wantPaths(s, 1, "alpha/k0")
	if p := x.part("alpha"); p.locks.Holders() != 0 || p.locks.Entries() != 0 {
		t.Error("the saga holds a lock")
	}
	other := x.send(time.Hour, "alpha/k0 Look")
	x.work("alpha")
	wantCode(t, other, 0)
	if got := string(other.response.GetValue()); !strings.Contains(got, s.id.String()) {
		t.Errorf("another transaction read %q, without the saga's write", got)
	}
	x.rest()
	wantSaga(t, s, 0, "")
	x.wantPaths(s, 1, "alpha/k0", "beta/k0", "alpha/k1")
	x.wantFree()
}

// Compensations run in reverse order and exactly once, despite a takeover or a duplicate record at
// any point.
func TestSagaIsUndone(t *testing.T) {
	for _, fault := range []string{"none", "takeover", "again", "takeover and again", "again and takeover"} {
		for at := range 12 {
			t.Run(fmt.Sprint(fault, " ", at), func(t *testing.T) {
				x := newTable(t)
				s := x.submitAs(request{saga: true}, sagaThatFails...)
				for turn := range 12 {
					c := simConcerns[turn%2]
					if turn == at && x.brokers.end(logrecord.TopicPartition{Topic: processTopic(c)}) > 0 {
						for _, f := range strings.Split(fault, " and ") {
							switch f {
							case "takeover":
								x.takeOver(c)
							case "again":
								x.again(c)
							}
						}
					}
					x.work(c)
				}
				x.restAll()
				wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
				x.wantPaths(s, 0, "alpha/k0", "beta/k0", "alpha/k1", "beta/k1")
				for _, at := range []string{"alpha/k0", "beta/k0", "alpha/k1"} {
					states := x.checker.history[at]
					states = slices.DeleteFunc(slices.Clone(states), func(st state) bool { return st.by != s.id })
					if len(states) != 2 {
						t.Errorf("%s was changed %d times, not twice", at, len(states))
					}
				}
				if len(x.checker.history["beta/k1"]) > 1 {
					t.Error("the failed step changed its instance")
				}
				x.wantFree()
				for _, c := range simConcerns {
					x.takeOver(c)
				}
				x.restAll()
				x.wantFree()
			})
		}
	}
}

// Undo visits appear in the log in the reverse order of the original visits.
func TestUndoIsInReverse(t *testing.T) {
	x := newTable(t)
	var order []string
	x.rejectUndo = func(txn.ID) error { return nil }
	x.submitAs(request{saga: true}, sagaThatFails...)
	x.restAll()
	for _, c := range simConcerns {
		for _, r := range x.brokers.read(logrecord.TopicPartition{Topic: processTopic(c)}, 0) {
			p := &rkcyv1.ProcessRecord{}
			x.unmarshal(r.Value, p)
			if v := p.GetVisit(); txnstate.Undoing(v) {
				order = append(order, fmt.Sprintf("%03d undoes step %d on %s/%s", v.GetVisit(), v.GetSaga().GetPosition()+1, c, r.Key))
			}
		}
	}
	slices.Sort(order)
	for i := range order {
		order[i] = order[i][len("000 "):]
	}
	if want := []string{"undoes step 3 on alpha/k1", "undoes step 2 on beta/k0", "undoes step 1 on alpha/k0"}; !slices.Equal(order, want) {
		t.Errorf("%v, want %v", order, want)
	}
}

// If a function step fails, its earlier calls are discarded, so they need no compensation.
func TestFailingStepOfASagaLeavesNothing(t *testing.T) {
	x := newTable(t)
	failing := x.function(lines("beta/k0 Append", "beta/k0 Refuse")).CompensatedBy("test.Unused")
	s := x.submitFunc(request{saga: true}, tied(parseLine(txn.ID{}, "alpha/k0 Append"), failing))
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
	x.wantPaths(s, 0, "alpha/k0", "beta/k0")
	if len(x.undos) != 1 || len(x.checker.history["beta/k0"]) != 1 {
		t.Errorf("%d compensations, %d states", len(x.undos), len(x.checker.history["beta/k0"]))
	}
	// If the first step fails, nothing has to be undone.
	s = x.submitFunc(request{saga: true}, tied(failing, parseLine(txn.ID{}, "alpha/k0 Append")))
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, "")
	x.wantFree()
}

// A saga and its compensations wait for the locks of an isolated transaction regardless of age, and
// never restart.
func TestSagaWaitsAndNeverDies(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		x := newTable(t)
		saga := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Refuse <0")
		x.work("alpha")
		holder := x.send(time.Hour, "alpha/k0 Append", "beta/k1 Append <0")
		x.work("alpha") // locks the instance that the saga has to undo
		x.work("beta")  // the saga fails; the holder commits
		second := x.send(time.Hour, "alpha/k0 Append", "beta/k1 Append <0")
		if takeOver {
			x.takeOver("alpha")
			x.takeOver("beta")
		}
		x.restAll()
		wantSaga(t, saga, errcode.FailedPrecondition, errdetail.SagaCompensated)
		wantCode(t, holder, 0)
		wantCode(t, second, 0)

		// The same for forward visits: two sagas wait for one holder, one at its first visit and
		// one at its second.
		holder = x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append <0")
		x.work("alpha")
		first := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k1 Append <0")
		middle := x.submitAs(request{saga: true}, "beta/k1 Append", "alpha/k0 Append <0")
		for _, w := range x.engines {
			w.engine.env.stats = Stats{}
		}
		x.work("beta") // commits the holder, whose marker comes later
		if takeOver {
			x.takeOver("alpha")
		}
		x.restAll()
		for _, s := range []*simTxn{holder, first, middle} {
			wantCode(t, s, 0)
		}
		for _, w := range x.engines {
			if w.engine.env.stats.Restarts > 0 {
				t.Error("a saga restarted")
			}
		}
		x.wantFree()
	}
}

// A saga that waits for a lock is undone when its deadline passes or it is cancelled. A waiting
// compensation ignores both.
func TestSagaEndsWhileWaitingForLock(t *testing.T) {
	for name, code := range map[string]errcode.Code{"deadline": errcode.DeadlineExceeded, "cancel": errcode.Cancelled} {
		for _, undoing := range []bool{false, true} {
			t.Run(fmt.Sprint(name, undoing), func(t *testing.T) {
				x := newTable(t)
				saga := x.submitAs(request{saga: true, timeout: time.Minute}, "alpha/k0 Append", "beta/k0 Append <0", "alpha/k1 Refuse <1")
				x.work("alpha")
				// Set up a lock holder that stays unfinished, so that the saga has to keep waiting.
				front := x.send(time.Hour, "alpha/k1 Append", "beta/k1 Append <0")
				x.work("alpha")
				var holder *simTxn
				if undoing {
					x.work("beta") // saga: visit 1; front commits
					holder = x.send(time.Hour, "beta/k0 Append", "alpha/k0 Append <0", "beta/k1 Append <1")
					x.work("beta")
					x.work("alpha")
				} else {
					holder = x.send(time.Hour, "beta/k0 Append", "alpha/k0 Append <0")
					// The holder follows the saga in the log. Swap them so that it gets the lock
					// first.
					tp := logrecord.TopicPartition{Topic: processTopic("beta")}
					var records []logrecord.Record
					records = append(records, x.brokers.log[tp]...)
					x.unnumber("beta", records)
					n := len(records)
					records[0], records[n-1] = records[n-1], records[0]
					x.brokers.log[tp] = nil
					x.brokers.append(records)
					x.batchOf("beta", 1)
					x.batchOf("beta", 9)
				}
				if name == "cancel" {
					x.cancel(saga)
				} else {
					x.now = x.now.Add(2 * time.Minute)
				}
				x.restAll()
				ended := !undoing && name == "cancel" // a deadline does not end a saga that has effects
				if !ended {
					code = errcode.FailedPrecondition
				}
				wantSaga(t, saga, code, errdetail.SagaCompensated)
				if m := saga.last.GetError().GetMessage(); strings.Contains(m, "nothing took effect") ||
					ended && !strings.Contains(m, "its earlier steps were undone") {
					t.Errorf("unexpected error message %q", m)
				}
				wantCode(t, front, 0)
				wantCode(t, holder, 0)
				x.wantPaths(saga, 0, "alpha/k0", "beta/k0", "alpha/k1")
				x.forget()
				x.wantFree()
			})
		}
	}
}

// An unavailable database does not use up the tries of a compensation. The saga is never stuck, so its wait is reported.
func TestOutageDoesNotUseCompensationTries(t *testing.T) {
	x := newTable(t)
	x.database.unreadable = "beta" // only the compensation needs it
	undo := x.function(lines("beta/k0 Look", "alpha/k0 Unappend"))
	step := x.function(lines("alpha/k0 Append")).CompensatedBy(undo.Function)
	s := x.submitFunc(asSaga, tied(step, parseLine(txn.ID{}, "alpha/k1 Refuse")))
	for range 3 * saga.MaxTries {
		x.advance(time.Minute)
		wantRunning(t, s)
	}
	x.rest()
	if !x.reportsFailingLoads("beta") {
		t.Error("the wait is not reported")
	}
	x.database.unreadable = ""
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
	x.wantFree()
}

// A compensation's own error uses up its tries, even if it has the code of an outage.
func TestRefusedCompensationLeavesSagaStuck(t *testing.T) {
	x := newTable(t)
	x.rejectUndo = func(txn.ID) error { return txn.Errorf(errcode.Unavailable, "closed today") }
	s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Refuse <0")
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
}

// An unknown compensation command is treated like a rejected compensation.
func TestUnknownCompensation(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{saga: true}, "alpha/k0 Append undo=Gone", "beta/k0 Refuse <0")
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
	if why := s.response.GetError().GetDetails()[errdetail.CompensationError]; !strings.Contains(why, "Gone") {
		t.Errorf("unexpected compensation error %q", why)
	}
}

// Abandoning a saga skips reads and steps that have no compensation.
func TestUndoSkipsStepsWithoutCompensation(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Append noundo <0", "alpha/k1 Look", "beta/k1 Refuse <1")
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
	if details := s.response.GetError().GetDetails(); details[errdetail.Kept] != "2" || details[errdetail.Step] != "4" {
		t.Errorf("unexpected error details %v", details)
	}
	x.abandon(s)
	wantSaga(t, s, errcode.Cancelled, errdetail.SagaCompensated)
	wantKept(t, s, "2")
	x.wantPaths(s, 0, "alpha/k0")
	x.wantPaths(s, 1, "beta/k0")
	x.wantFree()
	s = x.submitAs(request{saga: true}, "alpha/k0 Append noundo", "beta/k1 Refuse <0")
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck) // even though there is nothing to undo
	if details := s.response.GetError().GetDetails(); details[errdetail.Kept] != "1" || details[errdetail.Step] != "2" {
		t.Errorf("unexpected error details %v", details)
	}
}

// A rejected compensation is tried ten times, with a backoff that doubles from 100 ms to 10 s. The
// saga is then stuck, and reports that once. It stays stuck across takeovers and snapshots until an
// operator retries it.
func TestSagaIsStuck(t *testing.T) {
	x := newTable(t)
	willing := false
	x.rejectUndo = func(txn.ID) error {
		if willing {
			return nil
		}
		return txn.Errorf(errcode.FailedPrecondition, "not now")
	}
	s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Refuse <0")
	x.rest()
	var pauses []int64
	for x.part("alpha").timers.Next() != nil {
		if s.responses > 0 {
			t.Fatal("got a response before the last try")
		}
		due := x.part("alpha").timers.Next().DueMs
		pauses = append(pauses, due-x.now.UnixMilli())
		x.now = time.UnixMilli(due - 1)
		x.takeOver("alpha")
		tries := len(x.undos)
		x.rest()
		if len(x.undos) != tries {
			t.Error("tried too early")
		}
		x.now = time.UnixMilli(due)
		x.rest()
	}
	if want := []int64{100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000}; !slices.Equal(pauses, want) {
		t.Errorf("pauses of %v ms, want %v", pauses, want)
	}
	if len(x.undos) != saga.MaxTries {
		t.Errorf("tried %d times", len(x.undos))
	}
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
	if why := s.response.GetError().GetDetails()[errdetail.CompensationError]; !strings.Contains(why, "not now") {
		t.Errorf("unexpected compensation error %q", why)
	}
	for x.brokers.start[logrecord.TopicPartition{Topic: "state.alpha"}] == 0 {
		x.send(time.Hour, "alpha/k1 Append", "beta/k1 Append")
		x.restAll()
	}
	x.now = x.now.Add(time.Hour)
	x.takeOver("alpha")
	x.cancel(s) // has no effect on a stuck saga
	x.restAll()
	if s.responses != 1 || len(x.part("alpha").timers.Of(s.id)) != 1 {
		t.Fatalf("%d responses, %d stuck", s.responses, len(x.part("alpha").timers.Of(s.id)))
	}

	// If the compensation still fails, the saga is stuck again after ten more tries.
	x.undos = nil
	x.retry(s)
	x.restAll()
	if len(x.undos) != saga.MaxTries || s.responses != 2 {
		t.Errorf("%d tries, %d responses", len(x.undos), s.responses)
	}
	willing = true
	x.takeOver("alpha")
	x.retry(s)
	x.retry(s) // a second request is harmless
	x.restAll()
	if s.responses != 3 || s.last.GetError().GetDetails()[errdetail.Saga] != errdetail.SagaCompensated {
		t.Errorf("%d responses, %v", s.responses, s.last)
	}
	x.wantPaths(s, 0, "alpha/k0")
	x.forget()
	x.wantFree()
	x.retry(s)
	x.restAll()
	if s.responses != 3 {
		t.Error("the retry of a finished saga got a response")
	}
}

// An operator's retry is durable once its record is consumed, even if the worker crashes before the
// compensation runs.
func TestRetrySurvivesATakeover(t *testing.T) {
	x := newTable(t)
	x.rejectUndo = func(txn.ID) error { return txn.Errorf(errcode.FailedPrecondition, "not now") }
	s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Refuse <0")
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
	x.rejectUndo = nil
	x.database.persist(true)
	x.takeOver("alpha")
	if x.part("alpha").instances.Len() > 0 {
		t.Fatal("the instance is in memory")
	}
	x.retry(s)
	x.work("alpha") // consumes the record and requests the instance
	x.takeOver("alpha")
	x.restAll()
	x.wantPaths(s, 0, "alpha/k0")
	x.wantFree()
}

// If a later step names an unknown Concern, a transaction aborts. A saga waits for a platform that has the Concern.
func TestUnroutableStep(t *testing.T) {
	x := newTable(t)
	x.noRoute = "beta"
	isolated := x.submitAs(request{}, "alpha/k0 Append", "beta/k0 Append <0")
	saga := x.submitAs(request{saga: true}, "alpha/k1 Append", "beta/k1 Append <0")
	x.restAll()
	wantSaga(t, isolated, errcode.Unimplemented, "")
	x.wantPaths(isolated, 0, "alpha/k0")
	wantSaga(t, saga, errcode.Unimplemented, errdetail.SagaStuck)
	x.noRoute = ""
	x.resume(saga)
	wantSaga(t, saga, 0, "")
	x.wantPaths(saga, 1, "alpha/k1", "beta/k1")
	x.wantFree()
}

// A duplicate of a saga's read-only last visit causes no second response, even on the next owner.
func TestDuplicateReadVisitOfSagaRespondsOnce(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Look", "beta/k0 read")
	x.rest()
	wantSaga(t, s, 0, "")
	x.again("beta")
	x.takeOver("beta")
	x.restAll()
	wantSaga(t, s, 0, "")
	x.wantFree()
}

// The saga's status survives in the error details even if the handler's error exceeds the limit on
// details.
func TestSagaStatusSurvivesManyErrorDetails(t *testing.T) {
	def := enginetest.ListDefinition("beta")
	for i := range def.Commands {
		if def.Commands[i].Name == "Refuse" {
			run := def.Commands[i].Run
			def.Commands[i].Run = func(ctx concern.Context, m, p proto.Message) (proto.Message, error) {
				_, err := run(ctx, m, p)
				e := txn.AsError(err)
				for n := range 100 {
					e = e.With(fmt.Sprintf("detail%03d", n), "x")
				}
				return nil, e
			}
		}
	}
	x := newTable(t)
	set, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	x.served[processTopic("beta")].Model = set
	for _, want := range []string{errdetail.SagaCompensated, errdetail.SagaStuck} {
		if want == errdetail.SagaStuck {
			x.rejectUndo = func(txn.ID) error { return txn.Errorf(errcode.FailedPrecondition, "not now") }
		}
		s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Refuse <0")
		x.restAll()
		wantSaga(t, s, errcode.FailedPrecondition, want)
	}
}

// A saga close to the maximum record size can still be undone.
func TestLargeSagaIsUndone(t *testing.T) {
	def := enginetest.ListDefinition("alpha")
	def.Commands = append(def.Commands, rkcyimpl.Command{
		Name: "Large", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
		Run: func(_ concern.Context, m, p proto.Message) (proto.Message, error) {
			m.(*list).Paths = append(m.(*list).Paths, "large")
			return &list{Value: []byte("result"), Paths: []string{strings.Repeat("x", txnlimit.MaxRecordBytes/2-2000)}}, nil
		},
	}, newTable(t).unappend())
	x := newTable(t)
	set, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	x.served[processTopic("alpha")].Model = set
	def = enginetest.ListDefinition("beta")
	for i := range def.Commands {
		if def.Commands[i].Name == "Refuse" {
			def.Commands[i].Run = func(concern.Context, proto.Message, proto.Message) (proto.Message, error) {
				return nil, txn.Errorf(errcode.FailedPrecondition, "%s", strings.Repeat("x", 8000))
			}
		}
	}
	x.served[processTopic("beta")].Model, err = datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	s := x.submitAs(request{saga: true}, "alpha/k0 Append", "alpha/k0 Large noundo", "alpha/k1 Append",
		"alpha/k1 Large noundo", "beta/k0 Refuse <0")
	x.restAll()
	wantSaga(t, s, errcode.InvalidArgument, errdetail.SagaStuck) // the last step's error does not fit
	x.abandon(s)
	wantSaga(t, s, errcode.Cancelled, errdetail.SagaCompensated)
	if step := s.response.GetError().GetDetails()[errdetail.Step]; step != "5" {
		t.Errorf("the saga failed at step %s, want 5", step)
	}
	x.wantPaths(s, 0, "alpha/k0", "alpha/k1")
	x.wantFree()
}

// A saga that has had effects is not shed, however many visits are waiting.
func TestStartedSagaIsNotShed(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.timerBytes = 1
	front := x.send(time.Hour, "alpha/k0 Append", "alpha/k1 Append <0", "beta/k0 Append <1")
	x.work("alpha")
	waits := x.send(time.Hour, "alpha/k0 Append")
	x.work("alpha")
	tp := logrecord.TopicPartition{Topic: processTopic("beta")}
	held := x.brokers.log[tp]
	x.brokers.log[tp] = nil // delay the next visit of the "front" transaction
	saga := x.submitAs(request{saga: true}, "beta/k1 Append", "alpha/k1 Append <0")
	x.work("beta")
	x.work("alpha") // waits although the limit is exceeded
	if saga.responses > 0 {
		t.Fatalf("the saga was shed: %v", saga.response)
	}
	records := []logrecord.Record{}
	for _, r := range held {
		if r.Topic != "control" {
			records = append(records, r)
		}
	}
	x.brokers.append(records)
	x.restAll()
	wantCode(t, front, 0)
	wantCode(t, waits, 0)
	wantSaga(t, saga, 0, "")
	x.wantFree()
}
