package engine

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var asSaga = request{saga: true}

// undoable registers a function that appends to instances and its compensation, and returns the step that calls it.
func (x *table) undoable(at ...string) txn.TypedStep[*list] {
	var forward, back []string
	for _, a := range at {
		forward, back = append(forward, a+" Append"), append(back, a+" Unappend")
	}
	return x.function(lines(forward...)).CompensatedBy(x.function(lines(back...)).Function)
}

// advance moves the clock, and runs the engines until they are idle.
func (x *table) advance(d time.Duration) {
	x.now = x.now.Add(d)
	x.rest() // a timer may first have to request its instance
	x.rest()
}

func wantRunning(t *testing.T, s *simTxn) {
	t.Helper()
	if s.responses > 0 {
		t.Fatalf("the saga has ended with %v", s.response)
	}
}

// The steps run in program order although the function waits for none of them, and none runs after a failure.
func TestSagaRunsInProgramOrder(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(asSaga, "beta/k1 Append", "alpha/k1 Append", "beta/k0 Refuse", "alpha/k0 Append")
	x.work("alpha")
	x.wantPaths(s, 0, "alpha/k1")
	x.work("beta")
	x.wantPaths(s, 1, "beta/k1")
	x.wantPaths(s, 0, "alpha/k1")
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
	if n := len(x.checker.history["alpha/k0"]); n != 1 || len(x.undos) != 2 {
		t.Errorf("the step after the failure has %d states, and %d steps were undone", n, len(x.undos))
	}
	x.wantFree()
}

// A failed step that the function has handled is neither kept nor undone.
func TestSagaHandlesError(t *testing.T) {
	for last, want := range map[string]errcode.Code{"alpha/k1 Append": 0, "alpha/k9 Append": errcode.NotFound} {
		x := newTable(t)
		failing := x.function(lines("alpha/k0 Append", "beta/k0 Refuse")).CompensatedBy("test.Unused")
		s := x.submitFunc(asSaga, func(tx txn.Tx) (proto.Message, error) {
			if _, err := txn.Call(tx, failing).Get(); txn.CodeOf(err) != errcode.FailedPrecondition {
				return nil, err
			}
			return lines(last)(tx)
		})
		x.restAll()
		wantSaga(t, s, want, "")
		if s.response.GetError().GetDetails()[errdetail.Kept] != "" {
			t.Errorf("the error reports effects: %v", s.response)
		}
		x.wantPaths(s, 0, "alpha/k0")
		x.wantFree()
	}
}

// Function steps and their compensations are atomic across workers, with a takeover at any point.
func TestSagaWithFunctionSteps(t *testing.T) {
	all := []string{"alpha/k0", "beta/k0", "alpha/k1", "beta/k1"}
	for last, want := range map[string]int{"alpha/k0 Look": 1, "alpha/k0 Refuse": 0} {
		for at := range 12 {
			t.Run(fmt.Sprint(last, at), func(t *testing.T) {
				x := newTable(t)
				s := x.submitFunc(asSaga, tied(x.undoable("alpha/k0", "beta/k0"), x.undoable("beta/k1", "alpha/k1"),
					parseLine(txn.ID{}, last)))
				for turn := range 12 {
					if turn == at {
						x.takeOver("alpha")
						x.takeOver("beta")
					}
					x.work(simConcerns[turn%2])
				}
				x.restAll()
				if want == 1 {
					wantSaga(t, s, 0, "")
				} else {
					wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaCompensated)
					if len(x.undos) != len(all) {
						t.Errorf("%d commands were undone, want %d", len(x.undos), len(all))
					}
				}
				x.wantPaths(s, want, all...)
				x.wantPending(0)
				x.wantFree()
			})
		}
	}
}

// A step can overtake the commit marker of the previous step. It must neither abort that lock nor use it as its own.
func TestSagaStepMeetsLockOfPreviousStep(t *testing.T) {
	for name, second := range map[string]func(*table) txn.TypedStep[*list]{
		"command":             func(*table) txn.TypedStep[*list] { return parseLine(txn.ID{}, "alpha/k0 Append") },
		"function":            func(x *table) txn.TypedStep[*list] { return x.undoable("alpha/k0") },
		"function with locks": func(x *table) txn.TypedStep[*list] { return x.undoable("beta/k0", "alpha/k0") },
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			s := x.submitFunc(asSaga, tied(x.undoable("alpha/k0", "beta/k0"), second(x)))
			for x.part("alpha").locks.Holders() == 0 {
				x.work("alpha")
			}
			x.work("beta")
			records := x.hide("alpha")
			if len(records) != 2 {
				t.Fatalf("%d records, want a marker and a visit", len(records))
			}
			x.show(records[1:])
			x.rest()
			x.takeOver("alpha")
			x.rest()
			wantRunning(t, s)
			x.wantPaths(s, 0, "alpha/k0")
			x.show(records[:1])
			x.rest()
			wantSaga(t, s, 0, "")
			x.wantPaths(s, 2, "alpha/k0")
			x.wantFree()
		})
	}
}

// A recovery has no locks, so it repeats the function step that was in progress from its start.
func TestRecoveryRepeatsFunctionStep(t *testing.T) {
	x := newTable(t)
	s := x.submitFunc(request{saga: true, timeout: time.Minute},
		tied(parseLine(txn.ID{}, "alpha/k1 Append"), x.undoable("alpha/k0", "beta/k0")))
	for x.part("alpha").locks.Holders() == 0 {
		x.work("alpha")
	}
	x.wantPending(1)
	if v := x.database.pending[s.id].GetVisit(); len(v.GetSteps())+len(v.GetParticipants()) > 0 || v.GetSaga().GetPosition() != 1 {
		t.Errorf("the Pending record has %v", v)
	}
	x.loseLog()
	x.restAll()
	wantSaga(t, s, 0, "")
	x.wantPaths(s, 1, "alpha/k1", "alpha/k0", "beta/k0")
	x.wantPending(0)
	x.wantFree()
}

// sleeper returns a saga that sleeps for a day between two steps.
func sleeper(first, second string) body {
	return func(tx txn.Tx) (proto.Message, error) {
		start := tx.Now()
		callLine(tx, first)
		if err := tx.(txn.Saga).Sleep(24 * time.Hour); err != nil {
			return nil, err
		}
		callLine(tx, second)
		return &list{Paths: []string{tx.Now().Sub(start).String()}}, nil
	}
}

// disruptions lists events that a waiting saga must survive.
func disruptions() map[string]func(*table) {
	return map[string]func(*table){
		"nothing":  func(*table) {},
		"takeover": func(x *table) { x.database.persist(true); x.takeOver("alpha"); x.takeOver("beta") },
		"recovery": (*table).loseLog,
		"repartitioning": func(x *table) {
			for x.move(); x.moving.generations["alpha"] == 0 || x.moving.generations["beta"] == 0; {
				x.repartition()
			}
			for _, w := range x.cluster.workers {
				for len(w.restoring) > 0 {
					x.cluster.adopt(w, true)
				}
			}
		},
	}
}

// A sleep outlasts the saga's timeout, and advances its time.
func TestSagaSleeps(t *testing.T) {
	for name, disrupt := range disruptions() {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			end := x.now.Add(24 * time.Hour)
			s := x.submitFunc(request{saga: true, timeout: time.Second}, sleeper("alpha/k0 Append", "beta/k0 Append"))
			x.rest()
			x.wantPending(1)
			disrupt(x)
			x.advance(end.Sub(x.now) - time.Millisecond)
			wantRunning(t, s)
			x.wantPaths(s, 0, "beta/k0")
			x.advance(time.Millisecond)
			wantSaga(t, s, 0, "")
			if !strings.Contains(string(s.response.GetValue()), "24h0m0s") {
				t.Errorf("the saga has slept for %q", s.response.GetValue())
			}
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			x.wantPending(0)
		})
	}
}

// awaiter returns a saga that waits between two steps, for up to a day, until an instance of beta has two paths.
func awaiter(key string) body {
	return func(tx txn.Tx) (proto.Message, error) {
		callLine(tx, "alpha/k0 Append")
		ready := func(l *list) bool { return len(l.GetPaths()) >= 2 }
		if _, err := txn.Await(tx.(txn.Saga), parseLine(tx.ID(), "beta/"+key+" read"), 24*time.Hour, ready); err != nil {
			return nil, err
		}
		return callLine(tx, "alpha/k1 Append").Get()
	}
}

func TestAwaitSeesEarlierSignal(t *testing.T) {
	x := newTable(t)
	x.send(0, "beta/k0 Append", "beta/k0 Append")
	x.rest()
	s := x.submitFunc(asSaga, awaiter("k0"))
	x.rest()
	wantSaga(t, s, 0, "")
	x.wantFree()
}

// The instance is first missing, then not ready, and then changed by a transaction that commits on another worker.
func TestAwaitSeesLaterSignal(t *testing.T) {
	for name, disrupt := range disruptions() {
		for at := range 2 {
			t.Run(fmt.Sprint(name, at), func(t *testing.T) {
				x := newTable(t)
				s := x.submitFunc(request{saga: true, timeout: time.Second}, awaiter("k7"))
				x.rest()
				for i, signal := range [][]string{{"beta/k7 create"}, {"beta/k7 Append", "alpha/k0 Append <0"}} {
					if i == at {
						disrupt(x)
					}
					x.advance(time.Hour)
					wantRunning(t, s)
					x.send(0, signal...)
					x.advance(0)
				}
				wantSaga(t, s, 0, "")
				x.wantPaths(s, 1, "alpha/k0", "alpha/k1")
				x.wantPending(0)
			})
		}
	}
}

// The owner crashes after it has committed the signal, but before it has resumed the saga.
func TestAwaitSeesSignalOfPreviousOwner(t *testing.T) {
	x := newTable(t)
	s := x.submitFunc(asSaga, awaiter("k0"))
	x.rest()
	signal := x.send(0, "beta/k0 Append", "beta/k0 Append")
	x.part("beta").backlog = never // keeps timers from firing
	x.work("beta")
	wantCode(t, signal, 0)
	if len(x.part("beta").timers.Of(s.id)) != 1 {
		t.Fatal("the saga has resumed")
	}
	x.database.persist(true)
	x.takeOver("beta")
	x.advance(0)
	wantSaga(t, s, 0, "")
	x.wantFree()
}

func TestAwaitEndsWithoutSignal(t *testing.T) {
	for code, end := range map[errcode.Code]func(*table, *simTxn){
		errcode.DeadlineExceeded: func(x *table, _ *simTxn) { x.advance(time.Millisecond) },
		errcode.Cancelled:        func(x *table, s *simTxn) { x.cancel(s); x.rest() },
	} {
		for _, key := range []string{"k0", "k7"} { // the instance is not ready, or is missing
			x := newTable(t)
			s := x.submitFunc(asSaga, awaiter(key))
			x.rest()
			x.send(0, "beta/k0 Append") // a change does not restart the timeout
			x.advance(time.Hour)
			x.advance(23*time.Hour - time.Millisecond)
			wantRunning(t, s)
			end(x, s)
			wantSaga(t, s, code, errdetail.SagaCompensated)
			x.wantPaths(s, 0, "alpha/k0", "alpha/k1")
			x.send(0, "beta/k0 Append") // a late signal finds no timer
			x.forget()
			wantCode(t, s, code)
			x.wantPending(0)
			x.wantFree()
		}
	}
}

// The replay after the first read fails until the timeout has passed, and the signal comes in between.
func TestAwaitSeesSignalDuringFailedReplay(t *testing.T) {
	x := newTable(t)
	f := register(x.functions, true, awaiter("k0")).Step
	x.deploy("beta", f, nil)
	s := x.submitCall(request{timeout: time.Second}, f)
	x.restAll()
	wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
	x.send(0, "beta/k0 Append", "beta/k0 Append")
	x.rest()
	x.advance(48 * time.Hour)
	s.responses = 0
	x.takeOver("beta")
	x.restAll()
	wantSaga(t, s, 0, "")
	x.wantPaths(s, 1, "alpha/k0", "alpha/k1")
}

// The signal changes the version, which must not fail the precondition.
func TestAwaitChecksPreconditionOnce(t *testing.T) {
	x := newTable(t)
	s := x.submitFunc(asSaga, func(tx txn.Tx) (proto.Message, error) {
		read := parseLine(tx.ID(), "beta/k7 read").Require(&txn.Precondition{Absent: true})
		return txn.Await(tx.(txn.Saga), read, time.Hour, nil)
	})
	x.rest()
	wantRunning(t, s)
	x.send(0, "beta/k7 create")
	x.advance(0)
	wantSaga(t, s, 0, "")
}

// A delayed transaction or saga waits for as long as its processor lacks the function.
func TestAcceptedWorkWaitsForNewFunction(t *testing.T) {
	for _, saga := range []bool{false, true} {
		x := newTable(t)
		f := register(x.functions, saga, lines("alpha/k0 Append")).Step
		x.deploy("alpha", f, nil)
		s := x.submitCall(request{timeout: time.Second, notBefore: x.now.Add(time.Second)}, f)
		x.rest()
		for range 100 {
			x.advance(time.Hour)
		}
		wantRunning(t, s)
		x.takeOver("alpha")
		x.restAll()
		wantSaga(t, s, 0, "")
		x.wantPaths(s, 1, "alpha/k0")
		x.wantPending(0)
	}
}

func TestAwaitOutlastsDatabaseOutage(t *testing.T) {
	x := newTable(t)
	s := x.submitFunc(request{saga: true, timeout: time.Second}, awaiter("k0"))
	x.rest()
	x.database.unreadable = "beta"
	x.takeOver("beta")
	for range 5 {
		x.advance(time.Minute)
	}
	x.database.unreadable = ""
	x.advance(time.Minute)
	wantRunning(t, s)
	x.send(0, "beta/k0 Append", "beta/k0 Append")
	x.advance(0)
	wantSaga(t, s, 0, "")
	x.wantFree()
}

// A saga whose function has changed is never undone. It is stuck until a processor has the old function again.
func TestChangedSagaIsStuck(t *testing.T) {
	for name, changed := range map[string]body{
		"other step":  sleeper("alpha/k1 Append", "beta/k0 Append"),
		"early error": func(txn.Tx) (proto.Message, error) { return nil, txn.Errorf(errcode.InvalidArgument, "new rule") },
		"panic":       func(txn.Tx) (proto.Message, error) { panic("on purpose") },
		"missing":     nil,
	} {
		for _, remedy := range []string{"takeover", "retry"} {
			t.Run(name+" "+remedy, func(t *testing.T) {
				x := newTable(t)
				f := register(x.functions, true, sleeper("alpha/k0 Append", "beta/k0 Append")).Step
				s := x.submitCall(request{timeout: time.Second}, f)
				x.rest()
				x.deploy("alpha", f, changed)
				x.restAll()
				wantSaga(t, s, errcode.FailedPrecondition, errdetail.SagaStuck)
				if why := s.response.GetError().GetDetails()[errdetail.ReplayError]; !strings.Contains(why, `alpha "k0" Append`) ||
					x.stats("alpha").Mismatches != saga.MaxTries {
					t.Errorf("stuck after %d replays with %q", x.stats("alpha").Mismatches, why)
				}
				x.wantPaths(s, 1, "alpha/k0")
				x.wantPending(1)
				x.now, s.responses = x.now.Add(30*24*time.Hour), 0
				if remedy == "takeover" {
					x.takeOver("alpha")
				} else {
					x.engines["alpha"].engine.env.cfg.Functions = x.functions
					x.retry(s)
				}
				x.restAll()
				wantSaga(t, s, 0, "")
				x.wantPaths(s, 1, "alpha/k0", "beta/k0")
				x.wantPending(0)
				x.wantFree()
			})
		}
	}
}

// upgrade increases the version of a saga function, except on the workers that have their own functions.
func (x *table) upgrade(saga txn.Step) {
	f := *x.functions[saga.Function]
	f.Version++
	x.functions[f.Name] = &f
}

// A changed saga can call a new command before every processor has it, whether or not it has a new version.
func TestSagaWaitsForNewCommand(t *testing.T) {
	for _, upgraded := range []bool{true, false} {
		x := newTable(t)
		saga := register(x.functions, true, tied(parseLine(txn.ID{}, "alpha/k0 Append"), parseLine(txn.ID{}, "beta/k0 Append"))).Step
		x.redefine("beta", func(def *rkcyimpl.Concern) { def.Commands = nil })
		x.engines["beta"].engine.env.cfg.Functions = maps.Clone(x.functions)
		if upgraded {
			x.upgrade(saga)
		}
		s := x.submitCall(request{timeout: time.Second}, saga)
		x.restAll()
		wantSaga(t, s, errcode.Unimplemented, errdetail.SagaStuck)
		s.responses = 0
		x.redefine("beta", func(*rkcyimpl.Concern) {})
		x.restAll()
		wantSaga(t, s, 0, "")
		x.wantPaths(s, 1, "alpha/k0", "beta/k0")
		x.wantFree()
	}
}

// A function step that differs between workers, or that one of them lacks, waits for the upgrade to end.
func TestSagaStepOutlastsUpgrade(t *testing.T) {
	for name, other := range map[string]body{"changed": lines("alpha/k0 Look", "beta/k0 Append"), "missing": nil} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			step := x.undoable("alpha/k0", "beta/k0")
			saga := register(x.functions, true, tied(parseLine(txn.ID{}, "alpha/k1 Append"), step)).Step
			x.deploy("beta", step.Step, other)
			x.upgrade(saga)
			s := x.submitCall(request{timeout: time.Second}, saga)
			for range 4 {
				x.rest()
				x.advance(10 * time.Second)
			}
			wantRunning(t, s)
			x.takeOver("beta")
			x.restAll()
			wantSaga(t, s, 0, "")
			x.wantPaths(s, 1, "alpha/k1", "alpha/k0", "beta/k0")
			x.wantFree()
		})
	}
}

// A saga keeps the version with which it has started, and waits while its processor has an older one.
func TestSagaVersion(t *testing.T) {
	x := newTable(t)
	f := register(x.functions, true, func(tx txn.Tx) (proto.Message, error) {
		if tx.(txn.Saga).Version() == 0 {
			return sleeper("alpha/k0 Append", "beta/k0 Append")(tx)
		}
		return sleeper("alpha/k1 Append", "beta/k1 Append")(tx)
	}).Step
	old := x.submitCall(request{}, f)
	x.advance(0)
	x.functions[f.Function].Version = 1
	x.advance(time.Hour)
	current := x.submitCall(request{}, f)
	x.advance(0)
	x.advance(23 * time.Hour)
	wantSaga(t, old, 0, "")
	x.wantPaths(old, 1, "alpha/k0", "beta/k0")

	x.functions[f.Function].Version = 0
	x.restAll()
	wantSaga(t, current, errcode.FailedPrecondition, errdetail.SagaStuck)
	x.functions[f.Function].Version, current.responses = 1, 0
	x.takeOver("alpha")
	x.restAll()
	wantSaga(t, current, 0, "")
	x.wantPaths(current, 1, "alpha/k1", "beta/k1")
	calls, err := txnstate.ResponseCalls(nil, x.outcomeOf(current))
	if err != nil || !slices.EqualFunc(calls, []string{`alpha "k1" Append`, "sleep", `beta "k1" Append`},
		func(s *rkcyv1.Step, want string) bool {
			return txnstate.Describe(s) == want
		}) {
		t.Errorf("the response reports %v (%v)", calls, err)
	}
	x.wantFree()
}
