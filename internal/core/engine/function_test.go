package engine

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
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

// callLine makes the call in a line of a script.
func callLine(tx txn.Tx, line string) txn.Future[*list] {
	return txn.Call(tx, parseLine(tx.ID(), line))
}

// lines returns a function that waits for each line of a script before it calls the next. It returns the last result.
func lines(all ...string) body {
	return func(tx txn.Tx) (last proto.Message, err error) {
		for _, line := range all {
			if last, err = callLine(tx, line).Get(); err != nil {
				return nil, err
			}
		}
		return last, nil
	}
}

// function registers a transaction function, and returns the step that calls it.
func (x *table) function(run body) txn.TypedStep[*list] { return register(x.functions, false, run) }

// submitFunc registers and submits a function.
func (x *table) submitFunc(r request, run body) *simTxn {
	return x.submitCall(r, register(x.functions, r.saga, run).Step)
}

func (x *table) stats(concern string) Stats { return x.engines[concern].engine.env.stats }

// redefine changes the definition of a Concern, and gives its partition a new owner.
func (x *table) redefine(name string, change func(*rkcyimpl.Concern)) {
	x.t.Helper()
	def := enginetest.ListDefinition(name)
	def.Commands = append(def.Commands, x.unappend())
	change(&def)
	set, err := datamodel.New(def)
	if err != nil {
		x.t.Fatal(err)
	}
	x.served[processTopic(name)].Model = set
	x.takeOver(name)
}

// wantLock checks the lock of a transaction on an instance: "none", "shared", "exclusive" or "intent".
func (x *table) wantLock(s *simTxn, at, want string) {
	x.t.Helper()
	concern, key, _ := strings.Cut(at, "/")
	got := "none"
	for _, l := range x.part(concern).locks.Of(s.id) {
		switch {
		case l.Key != key:
		case l.Intent() != nil:
			got = "intent"
		case l.Write:
			got = "exclusive"
		default:
			got = "shared"
		}
	}
	if got != want {
		x.t.Errorf("the lock on %s is %s, want %s", at, got, want)
	}
}

// wantFunctionError checks the code of an error, that it names its function, and that its message contains text.
func wantFunctionError(t *testing.T, s *simTxn, code errcode.Code, text string) {
	t.Helper()
	wantCode(t, s, code)
	if e := s.response.GetError(); !strings.HasPrefix(e.GetDetails()[errdetail.Function], "test.") ||
		!strings.Contains(e.GetMessage(), text) {
		t.Errorf("got %v, want an error that names the function and contains %q", e, text)
	}
}

// cache reads instances, so that they are in memory.
func (x *table) cache(instances ...string) {
	for _, at := range instances {
		x.send(time.Hour, at+" Look")
	}
	x.rest()
}

func TestLocalFunctionRunsOnceWithoutLocks(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "alpha/k1")
	runs := 0
	s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		runs++
		callLine(tx, "alpha/k1 Look")
		result, err := lines("alpha/k0 Append", "alpha/k1 Append", "alpha/k0 Append")(tx)
		if x.part("alpha").locks.Entries() > 0 {
			t.Error("the function holds a lock")
		}
		return result, err
	})
	runs = 0 // the table has run it to find its first instance
	x.work("alpha")
	wantCode(t, s, 0)
	if stats := x.stats("alpha"); runs != 1 || stats.Replays+stats.Hops+stats.LocalVisits != 0 || stats.Changes != 2 {
		t.Errorf("%d runs, %+v; want one run that makes two changes", runs, stats)
	}
	x.wantPaths(s, 2, "alpha/k0")
	x.wantPaths(s, 1, "alpha/k1")
	if got := x.checker.feed[logrecord.TopicPartition{Topic: "storage.alpha"}]; got[0].GetAfter().GetVersion() != 2 ||
		got[1].GetAfter().GetVersion() != 2 {
		t.Errorf("changes %v; want each version to increase once", got)
	}
	x.wantFree()
}

// A function takes a key from a result on another worker. No command runs twice, even with a takeover after every batch.
func TestFunctionIsReplayedOnEachWorker(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		x := newTable(t)
		x.database.rows["beta/k0"].Value = x.marshal(&list{Value: []byte("k0"), Paths: []string{"k1"}})
		seen := map[string]bool{}
		s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
			seen[fmt.Sprint(tx.Now(), tx.NewKey(), tx.Rand().Uint64())] = true
			callLine(tx, "alpha/k0 Append")
			pointer, err := callLine(tx, "beta/k0 Look").Get()
			if err != nil {
				callLine(tx, "alpha/k0 Append") // has no effect, because the run is suspended
				return &list{}, nil             //nolint:nilerr // the test swallows the error on purpose
			}
			return callLine(tx, "alpha/"+pointer.GetPaths()[0]+" Append").Get()
		})
		clear(seen) // the table has run the function to find its first partition
		for _, c := range []string{"alpha", "beta", "alpha"} {
			if s.responses > 0 {
				t.Fatalf("early response %v", s.response)
			}
			x.now = x.now.Add(time.Second)
			x.work(c)
			if takeOver {
				x.takeOver(c)
			}
			if s.responses == 0 {
				x.wantLock(s, "alpha/k0", "intent")
			}
		}
		x.wantLock(s, "beta/k0", "shared")
		x.rest()
		wantCode(t, s, 0)
		x.wantPaths(s, 1, "alpha/k0", "alpha/k1")
		calls, err := txnstate.ResponseCalls(nil, x.outcomeOf(s))
		if err != nil || len(calls) != 3 || len(seen) != 1 || string(calls[2].GetResult().GetValue()) != string(s.response.GetValue()) {
			t.Errorf("calls %v (%v), and the function saw %v", calls, err, seen)
		}
		x.wantFree()
	}
}

func TestErrorOfACall(t *testing.T) {
	for _, at := range []string{"alpha/k9", "beta/k9"} { // the call fails in the first run, or on another worker
		for name, c := range map[string]struct {
			handle func(tx txn.Tx, missing txn.Future[*list]) error
			want   errcode.Code
		}{
			"handled": {func(tx txn.Tx, missing txn.Future[*list]) error {
				_, err := missing.Get()
				if txn.CodeOf(err) == errcode.NotFound {
					_, err = callLine(tx, at+" create").Get()
				}
				return err
			}, 0},
			"replaced": {func(_ txn.Tx, missing txn.Future[*list]) error {
				_, _ = missing.Get()
				return txn.Errorf(errcode.PermissionDenied, "no")
			}, errcode.PermissionDenied},
			"ignored": {func(txn.Tx, txn.Future[*list]) error { return nil }, errcode.NotFound},
		} {
			t.Run(at+" "+name, func(t *testing.T) {
				x := newTable(t)
				s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
					callLine(tx, "alpha/k0 Append")
					return &list{}, c.handle(tx, callLine(tx, at+" Append"))
				})
				x.rest()
				wantCode(t, s, c.want)
				if c.want == 0 {
					x.wantPaths(s, 1, "alpha/k0", at)
				} else {
					x.wantPaths(s, 0, "alpha/k0", at)
				}
				x.wantFree()
			})
		}
	}
}

// The function's decision depends on the instance, so the instance must not change until the commit.
func TestFailedCommandHasNoEffectButKeepsItsLock(t *testing.T) {
	x := newTable(t)
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		def.Commands = append(def.Commands, rkcyimpl.Command{
			Name: "Spoil", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
			Run: func(_ concern.Context, instance, _ proto.Message) (proto.Message, error) {
				instance.(*list).Paths = []string{"spoiled"}
				return nil, txn.Errorf(errcode.FailedPrecondition, "too late")
			},
		})
	})
	s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		callLine(tx, "alpha/k1 Append")
		for _, f := range []txn.Future[*list]{callLine(tx, "alpha/k0 Spoil"), callLine(tx, "alpha/k1 Spoil")} {
			_, _ = f.Get()
		}
		return lines("alpha/k1 Append", "beta/k0 Append")(tx)
	})
	x.work("alpha")
	x.takeOver("alpha")
	x.wantLock(s, "alpha/k0", "exclusive")
	writer := x.send(0, "alpha/k0 Append")
	x.work("alpha")
	if writer.responses > 0 {
		t.Error("a writer did not wait for the lock")
	}
	x.rest()
	wantCode(t, s, 0)
	x.wantPaths(s, 2, "alpha/k1")
	if got := x.checker.history["alpha/k0"]; writer.response.GetVersion() != 2 || len(got[len(got)-1].is.GetPaths()) != 1 {
		t.Errorf("the failed command has changed its instance: %v", writer.response)
	}
	x.wantFree()
}

// Two transactions read an instance and then write it. The younger one restarts, and then takes the exclusive lock first.
func TestRestartAfterUpgradeLocksExclusively(t *testing.T) {
	x := newTable(t)
	older := x.submitFunc(request{}, lines("alpha/k0 Look", "beta/k0 Look", "alpha/k0 Append"))
	younger := x.submitFunc(request{}, lines("alpha/k0 Look", "beta/k0 Look", "alpha/k0 Append"))
	x.work("alpha")
	x.wantLock(older, "alpha/k0", "shared")
	x.wantLock(younger, "alpha/k0", "shared")
	x.work("beta")
	x.work("alpha")
	wantCode(t, older, 0)
	x.wantLock(younger, "alpha/k0", "exclusive")
	x.rest()
	wantCode(t, younger, 0)
	if younger.response.GetAttempts() != 2 {
		t.Errorf("%d attempts, want 2", younger.response.GetAttempts())
	}
	x.wantPaths(older, 1, "alpha/k0")
	x.wantPaths(younger, 1, "alpha/k0")
	x.wantFree()
}

// A run that misses the cache is discarded, but only a few times, or a function might never find all its instances cached.
func TestRunIsDiscardedOnlyAFewTimes(t *testing.T) {
	x := newTable(t)
	calls := []string{"alpha/k0 Append"}
	for i := range maxReloads + 1 {
		calls = append(calls, fmt.Sprintf("alpha/k%d create", 5+i))
	}
	x.cache("alpha/k0")
	x.database.late = true
	s := x.submitFunc(request{}, lines(calls...))
	for range maxReloads {
		x.work("alpha")
		if x.part("alpha").locks.Entries() > 0 || len(x.part("alpha").loads.waiters) != 1 {
			t.Fatal("the run has left a lock, or its visit does not wait")
		}
	}
	x.work("alpha")
	x.wantLock(s, "alpha/k0", "exclusive") // a reservation
	x.rest()
	wantCode(t, s, 0)
	if s.response.GetAttempts() != 1 || x.stats("alpha").Hops != 0 {
		t.Errorf("%d attempts and %d hops, want 1 and 0", s.response.GetAttempts(), x.stats("alpha").Hops)
	}
	x.wantPaths(s, 1, "alpha/k0", "alpha/k5", "alpha/k9")
	x.wantFree()
}

func TestBrokenFunctionHasNoEffect(t *testing.T) {
	for name, c := range map[string]struct {
		rest    body
		code    errcode.Code
		text    string
		letters int
	}{
		"panic": {func(txn.Tx) (proto.Message, error) { panic("on purpose") }, errcode.Internal, "panicked", 1},
		"ignored panic of a handler": {func(tx txn.Tx) (proto.Message, error) {
			_, _ = callLine(tx, "beta/k0 Panic").Get()
			return &list{}, nil
		}, errcode.Internal, "panicked", 1},
		"endless loop": {func(tx txn.Tx) (proto.Message, error) {
			for {
				_, _ = callLine(tx, "beta/k0 read").Get()
			}
		}, errcode.InvalidArgument, fmt.Sprint(txnlimit.MaxSteps), 0},
		"large payloads": {func(tx txn.Tx) (proto.Message, error) {
			step := parseLine(tx.ID(), "beta/k0 Look")
			step.Payload = &list{Value: make([]byte, defaultRecordBytes/3)}
			return tied(step, step, step)(tx)
		}, errcode.InvalidArgument, "transaction has grown", 0},
		"large response": {func(txn.Tx) (proto.Message, error) {
			return &list{Value: make([]byte, defaultRecordBytes)}, nil
		}, errcode.InvalidArgument, "response has grown", 0},
		"unknown command": {lines("beta/k0 Gone"), errcode.Unimplemented, "Gone", 0},
	} {
		for _, first := range []string{"alpha/k0", "beta/k1"} { // with and without a lock on another worker
			t.Run(name+" "+first, func(t *testing.T) {
				x := newTable(t)
				s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
					callLine(tx, first+" Append")
					if _, err := callLine(tx, "beta/k0 Append").Get(); err != nil {
						return nil, err
					}
					return c.rest(tx)
				})
				x.rest()
				wantFunctionError(t, s, c.code, c.text)
				x.wantPaths(s, 0, first, "beta/k0")
				letters := x.deadLetters("beta")
				if len(letters) != c.letters || c.letters > 0 && letters[0].GetDisposition() != rkcyv1.Disposition_DISPOSITION_RETURNED {
					t.Errorf("dead letters %v, want %d whose error the client has got", letters, c.letters)
				}
				x.wantFree()
			})
		}
	}
}

func TestWatchdogSeesFunctionBetweenItsCalls(t *testing.T) {
	for _, direct := range []bool{true, false} {
		x := newTable(t)
		d, seen := &steppedWatchdog{x: x}, []string{}
		x.onDo(func() { seen = append(seen, d.running()) })
		x.create("alpha/k0")
		x.engines["alpha"].engine.watchWith(d)
		x.engines["alpha"].engine.env.cfg.AvoidDirect = func() bool { return !direct }
		f := x.function(func(tx txn.Tx) (proto.Message, error) {
			seen = nil // the client has run the function too, to learn its first calls
			for range 2 {
				seen = append(seen, d.running())
				callLine(tx, "alpha/k0 Do")
			}
			seen = append(seen, d.running())
			return &list{}, nil
		})
		x.submitCall(request{}, f.Step)
		x.rest()
		want := []string{"1 " + f.Function, "2 Do", "3 " + f.Function, "4 Do", "5 " + f.Function}
		if !slices.Equal(seen, want) || d.running() != "" {
			t.Errorf("direct %v: watched %q, and finally %q; want %q", direct, seen, d.running(), want)
		}
	}
}

// The model works on a copy, so its panic fails only the transaction, even if it comes after the handler.
func TestPanicInTheModelFailsItsTransaction(t *testing.T) {
	x := newTable(t)
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		def.Fit = func(time.Time, proto.Message) error { panic("on purpose") }
	})
	s := x.send(0, "alpha/k0 Append")
	x.rest()
	wantFailure(t, s, errcode.Internal, "panicked")
	x.wantEntries()
}

// panickingObserver panics when a command has run.
type panickingObserver struct{}

func (panickingObserver) Started(*rkcyv1.Visit) bool { return true }

func (panickingObserver) Finished(e *Execution) {
	if e.Command != nil {
		panic("on purpose")
	}
}

// A panic outside the model leaves the engine in an unknown state, so a function cannot hide it by recovering.
func TestPanicWithinACallReachesTheWorker(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.Observer = panickingObserver{}
	x.engines["alpha"].engine.watchWith(&steppedWatchdog{x: x})
	x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		defer func() { _ = recover() }()
		return lines("alpha/k0 Append")(tx)
	})
	defer func() {
		if got := recover(); got != "on purpose" {
			t.Errorf("the worker got %v, want the panic", got)
		}
	}()
	x.rest()
}

// A function whose changes do not fit into one batch continues in the next ones, and stays atomic.
func TestBatchFillsWithinAFunction(t *testing.T) {
	for name, rest := range map[string]func(*table){"one owner": (*table).rest, "takeovers": (*table).restWithTakeovers} {
		t.Run(name, func(t *testing.T) {
			x := newSmallTable(t, 8000)
			s := x.send(0, bulkSteps(0, 20)...)
			x.work("alpha")
			if n := len(x.part("alpha").locks.Of(s.id)); n == 0 || n >= 20 || x.stats("alpha").Changes > 0 {
				t.Fatalf("%d locks and %d changes after the first batch", n, x.stats("alpha").Changes)
			}
			rest(x)
			wantCode(t, s, 0)
			for i := range 20 {
				x.wantPaths(s, 1, "alpha/"+bulkKey(i))
			}
			x.wantFree()
		})
	}
}

// The changes that a full batch cannot take become write intents, which a marker commits.
func TestBatchFillsWithinACommit(t *testing.T) {
	x := newTable(t)
	s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		callLine(tx, "alpha/k0 Append")
		result, err := callLine(tx, "alpha/k1 Append").Get()
		if err == nil {
			x.engines["alpha"].engine.out.bytes = defaultRecordBytes - 1
		}
		return result, err
	})
	x.work("alpha")
	wantCode(t, s, 0)
	x.wantPaths(s, 1, "alpha/k0")
	x.wantLock(s, "alpha/k1", "intent")
	x.takeOver("alpha")
	reader := x.send(0, "alpha/k1 Look")
	x.rest()
	x.wantPaths(s, 1, "alpha/k0", "alpha/k1")
	if reader.response.GetVersion() != 2 {
		t.Errorf("a later read got %v", reader.response)
	}
	x.wantFree()
}

// deploy gives the worker of a Concern its own version of a function until the next takeover. If run is nil, the
// worker lacks the function.
func (x *table) deploy(concern string, call txn.Step, run body) {
	set := maps.Clone(x.functions)
	f := *set[call.Function]
	f.Run = func(tx txn.Tx, _ proto.Message) (proto.Message, error) { return run(tx) }
	set[f.Name] = &f
	if run == nil {
		delete(set, f.Name)
	}
	x.engines[concern].engine.env.cfg.Functions = set
}

func TestReplayThatDiffers(t *testing.T) {
	for name, other := range map[string]body{
		"other command":    lines("alpha/k0 Look", "beta/k0 Append"),
		"fewer calls":      lines("beta/k0 Append"),
		"missing function": nil,
	} {
		start := func(t *testing.T, r request) (*table, *simTxn) {
			x := newTable(t)
			f := x.function(lines("alpha/k0 Append", "beta/k0 Append")).Step
			x.deploy("beta", f, other)
			return x, x.submitCall(r, f)
		}
		t.Run(name+" restarts", func(t *testing.T) {
			x, s := start(t, request{})
			x.work("alpha")
			x.work("beta")
			x.takeOver("beta") // completes the upgrade
			x.rest()
			wantCode(t, s, 0)
			if s.response.GetAttempts() != 2 {
				t.Errorf("%d attempts, want 2", s.response.GetAttempts())
			}
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			x.wantFree()
		})
		t.Run(name+" fails", func(t *testing.T) {
			x, s := start(t, request{})
			x.restAll()
			wantFunctionError(t, s, errcode.Aborted, `alpha "k0" Append`)
			if x.stats("beta").Mismatches != maxMismatches {
				t.Errorf("%d mismatches", x.stats("beta").Mismatches)
			}
			x.wantPaths(s, 0, "alpha/k0", "beta/k0")
			x.wantDispositions("beta")
			x.wantFree()
		})
		t.Run(name+" in accepted work outlasts an upgrade", func(t *testing.T) {
			x, s := start(t, request{accepted: true, timeout: time.Second})
			for range 120 {
				x.now = x.now.Add(time.Second)
				x.rest()
			}
			x.takeOver("beta")
			x.restAll()
			wantCode(t, s, 0)
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			x.wantFree()
		})
		t.Run(name+" in accepted work is dead-lettered", func(t *testing.T) {
			x, s := start(t, request{accepted: true})
			x.restAll()
			wantFunctionError(t, s, errcode.Aborted, "differs")
			if q := x.wantDispositions("beta", rkcyv1.Disposition_DISPOSITION_ABORTED)[0]; q.GetTxn() == nil {
				t.Errorf("%v cannot be redriven", q)
			}
			x.wantPaths(s, 0, "alpha/k0", "beta/k0")
			x.wantPending(0)
			x.wantFree()
		})
	}
}

// A function that is not deterministic fails under StrictReplay, although all its instances are local.
func TestStrictReplayFindsMismatch(t *testing.T) {
	for strict, want := range map[bool]errcode.Code{false: 0, true: errcode.Aborted} {
		x := newTable(t)
		x.engines["alpha"].engine.env.cfg.StrictReplay = strict
		runs := 0
		s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
			runs++
			step := parseLine(tx.ID(), "alpha/k0 Append")
			step.Payload = &list{Paths: []string{fmt.Sprint(runs)}}
			return txn.Call(tx, step).Get()
		})
		x.rest()
		wantCode(t, s, want)
		x.wantFree()
	}
}

// A function that kills its process is dead-lettered, and the other transactions of its partition succeed.
func TestLethalFunctionIsDeadLettered(t *testing.T) {
	for name, first := range map[string]string{
		"after a hop": "alpha/k0",
		// An owner with a cold cache survives its first run, which stops at the cache miss.
		"after a cache miss": "beta/k1",
	} {
		for _, saga := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/saga=%v", name, saga), func(t *testing.T) {
				x := newTable(t)
				x.makeLethal(true)
				x.rejectUndo = nil
				s := x.submitFunc(request{saga: saga}, func(tx txn.Tx) (proto.Message, error) {
					if _, err := lines(first+" Append", "beta/k0 Append")(tx); err != nil {
						return nil, err
					}
					return nil, x.kill(tx.ID())
				})
				other := x.send(0, "beta/k1 Append", "beta/k1 Look")
				for range 40 {
					for _, c := range simConcerns {
						x.cluster.adopt(x.engines[c], true)
						x.work(c)
					}
				}
				if letters := x.deadLetters("beta"); len(letters) != 1 || x.lethal.kills[s.id] != recordAfterCrashes+maxVisitAttempts {
					t.Fatalf("%d dead letters after %d crashes", len(letters), x.lethal.kills[s.id])
				}
				wantFunctionError(t, s, errcode.Internal, "crashed its process")
				wantCode(t, other, 0)
				x.wantPaths(s, 0, first, "beta/k0")
				x.wantFree()
			})
		}
	}
}

// A request that an edge passes to the processor in its own process leaves no record if it kills that process. Its client
// then retries under another transaction id.
func TestLethalDirectRequestIsDeadLettered(t *testing.T) {
	const kills = recordAfterCrashes + maxVisitAttempts
	t.Run("at once", func(t *testing.T) { retryLethalRequest(t, 0, kills) })
	// A late retry is in the log when it runs, but that first attempt is not recorded.
	t.Run("after 5s", func(t *testing.T) { retryLethalRequest(t, 5, kills+1) })
	t.Run("after 80s", func(t *testing.T) { retryLethalRequest(t, 80, kills+1) })
}

// retryLethalRequest sends a lethal request again and again, the given number of seconds after each restart.
func retryLethalRequest(t *testing.T, seconds, wantKills int) {
	x := newTable(t)
	x.makeLethal(true)
	f := x.function(func(tx txn.Tx) (proto.Message, error) { return nil, x.kill(tx.ID()) })
	w, kills := x.engines["alpha"], 0
	topic, partition, _ := x.Route(x.IdempotencyCoordinator(), txnstate.CoordinatorKey("k"))
	var s *simTxn
	for range 20 {
		for range seconds {
			x.cluster.adopt(w, true)
			x.now = x.now.Add(time.Second)
			x.work("alpha")
		}
		s = &simTxn{id: x.nextID()}
		x.clock, x.sequence = x.clock+1, x.sequence+1
		retry := x.build(s.id, f.Step, time.Hour)
		retry.Idempotency = &rkcyv1.Idempotency{Key: "k", Coordinator: &rkcyv1.Participant{Topic: topic, Partition: partition}}
		x.edge.txns[s.id] = s
		x.cluster.adopt(w, true)
		w.direct = []logrecord.Record{{
			Topic: topic, Partition: partition, Offset: directOffset, Writer: tableEdge, Sequence: x.sequence,
			Value: x.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: txnstate.FirstVisit(retry, "", x)}}),
		}}
		x.edge.lanes[logrecord.TopicPartition{Topic: topic, Partition: partition}] = &simLane{}
		x.work("alpha")
	}
	x.cluster.adopt(w, true)
	x.rest()
	for _, n := range x.lethal.kills {
		kills += n
	}
	if letters := x.deadLetters("alpha"); len(letters) != 1 || kills != wantKills {
		t.Fatalf("%d dead letters after %d crashes", len(letters), kills)
	}
	wantCode(t, s, errcode.Internal)
}

// One crash costs nothing. After two, the slow recording ends within seconds, and the direct route returns later.
func TestPrecautionsAfterCrashesEnd(t *testing.T) {
	x := newTable(t)
	x.makeLethal(true)
	want := func(ms int, recording, inCrashLoop bool) {
		t.Helper()
		for range ms / 1000 {
			x.advance(time.Second)
		}
		if c := x.engines["alpha"].engine.crashes; c.recording != recording || c.inCrashLoop != inCrashLoop {
			t.Errorf("after %d ms more: recording=%v inCrashLoop=%v, want %v and %v",
				ms, c.recording, c.inCrashLoop, recording, inCrashLoop)
		}
	}
	x.takeOver("alpha")
	want(1000, false, false)
	x.takeOver("alpha")
	want(1000, true, true)
	want(stableAfterMs+1000, false, true)
	want(forgetAfterMs, false, false)
}

// An owner is not stable while a visit that may have crashed its predecessor waits for the database.
func TestSlowLoadKeepsCrashCount(t *testing.T) {
	for _, delayed := range []bool{false, true} {
		x := newTable(t)
		x.makeLethal(true)
		x.database.held = true
		var r request
		if delayed {
			r.notBefore = x.now.Add(time.Second)
		}
		x.submitFunc(r, lines("alpha/k0 Append"))
		x.rest()
		x.takeOver("alpha")
		after := func(ms int) crashHistory {
			for range ms / 1000 {
				x.advance(time.Second)
			}
			return x.part("alpha").crashHistory
		}
		if l := after(3 * stableAfterMs); l.crashes != 1 || l.stable {
			t.Errorf("delayed=%v: %+v during the load, want 1 crash and no stability", delayed, l)
		}
		if l := after(inheritedLoadsMs); !l.stable {
			t.Errorf("delayed=%v: not stable after the time limit", delayed)
		}
		if l := after(forgetAfterMs); l.crashes != 0 {
			t.Errorf("delayed=%v: %d crashes in the end, want 0", delayed, l.crashes)
		}
	}
}

func TestExplainedTransactionIsRolledBack(t *testing.T) {
	x := newTable(t)
	s := &simTxn{id: x.nextID()}
	x.edge.txns[s.id] = s
	explained := x.build(s.id, txnfunc.List(parseLine(s.id, "alpha/k0 Append").Step,
		parseLine(s.id, "beta/k0 Append").Step).Step, time.Hour)
	explained.Explain = true
	x.deliver(txnstate.FirstVisit(explained, "", x))
	x.rest()
	wantCode(t, s, errcode.Aborted)
	if calls, err := txnstate.ResponseCalls(explained, s.response); err != nil || len(calls) != 2 || calls[1].GetResult() == nil {
		t.Errorf("calls %v (%v), want two with results", calls, err)
	}
	if results := (&rkcyv1.ResultList{}); proto.Unmarshal(s.response.GetValue(), results) != nil || len(results.GetResults()) != 2 {
		t.Errorf("the response of the function is %v, want two results", results)
	}
	x.wantPaths(s, 0, "alpha/k0", "beta/k0")
	x.wantFree()
}

func TestExplainedSagaStopsBeforeFirstStep(t *testing.T) {
	x := newTable(t)
	s := &simTxn{id: x.nextID()}
	x.edge.txns[s.id] = s
	explained := x.build(s.id, script(s.id, true, "alpha/k0 Append", "beta/k0 Append"), time.Hour)
	explained.Explain = true
	x.deliver(txnstate.FirstVisit(explained, "", x))
	x.rest()
	wantCode(t, s, errcode.Aborted)
	if calls, err := txnstate.ResponseCalls(explained, s.response); err != nil || len(calls) == 0 || calls[0].GetResult() != nil {
		t.Errorf("calls %v (%v), want some without results", calls, err)
	}
	x.wantPaths(s, 0, "alpha/k0", "beta/k0")
	x.wantFree()
}

// The secret reaches every replay, but not the history, which staff can read while a saga still runs.
func TestSecretSeedsEveryReplayAndStaysOutOfResponses(t *testing.T) {
	secret, seen := []byte("sixteen bytes..."), map[uint64]int{}
	for _, own := range [][]byte{secret, []byte("another secret..")} {
		x := newTable(t)
		f := x.function(func(tx txn.Tx) (proto.Message, error) {
			if _, err := lines("alpha/k0 Append")(tx); err != nil {
				return nil, err
			}
			seen[tx.Rand().Uint64()]++
			return lines("beta/k0 Append")(tx)
		})
		s := &simTxn{id: x.nextID()}
		started := x.build(s.id, f.Step, time.Hour)
		x.edge.txns[s.id], started.Secret = s, own
		x.deliver(txnstate.FirstVisit(started, "", x))
		x.work("alpha")
		x.takeOver("beta")
		x.rest()
		recorded := &rkcyv1.Transaction{}
		if err := proto.Unmarshal(x.outcomeOf(s).GetTxn(), recorded); err != nil || recorded.GetCall() == nil ||
			recorded.GetSecret() != nil {
			t.Errorf("the response has the transaction %v: %v", recorded, err)
		}
	}
	if got := slices.Collect(maps.Values(seen)); !slices.Equal(got, []int{2, 2}) {
		t.Errorf("two transactions with the same id, each run twice, drew %v", seen)
	}
}
