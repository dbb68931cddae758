package txnfunc

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestLocalFunctionRunsOnce(t *testing.T) {
	runs := 0
	w := newWorld(t, txn.NewFunction("test.F", func(tx txn.Tx, _ *number) (*number, error) {
		runs++
		a, err := txn.Call(tx, add("a", 2)).Get()
		if err != nil {
			return nil, err
		}
		return txn.Call(tx, add(fmt.Sprint("k", a.GetAttempt()), 3)).Get()
	}))
	w.owner = func(string) string { return "" }
	out := w.run()
	want(t, out, Returned)
	if value, _ := proto.Marshal(num(3)); runs != 1 || w.counters["k2"] != 3 || !bytes.Equal(out.Result.GetValue(), value) {
		t.Errorf("%d runs left %v and returned %v", runs, w.counters, out.Result)
	}
}

func TestCallsAreMatchedPerInstance(t *testing.T) {
	w := newWorld(t, calling(add("a", 1), add("b", 2), add("a", 3)))
	want(t, w.run(), Suspended)
	w.f = calling(add("b", 2), add("a", 1), add("a", 3))
	want(t, w.finish(), Returned)
	if !slices.Equal(w.ran, []string{"a", "a", "b"}) {
		t.Errorf("ran %v", w.ran)
	}
}

// A loop over a small map may wait for each result, although every run then stops at another key.
func TestFunctionRangesOverMap(t *testing.T) {
	for _, n := range []int{3, maxUnmatched, 2 * maxUnmatched} {
		amounts := map[string]uint32{}
		for i := range n {
			amounts[fmt.Sprint(i)] = uint32(i%7 + 1)
		}
		for _, wait := range []bool{false, true} {
			w := newWorld(t, body(func(tx txn.Tx) error {
				for key, n := range amounts {
					if sum := txn.Call(tx, add(key, n)); wait {
						if _, err := sum.Get(); err != nil {
							return err
						}
					}
				}
				return nil
			}).function())
			if wait && n > maxUnmatched {
				want(t, w.finish(), Diverged, "sort the keys")
				continue
			}
			want(t, w.finish(), Returned)
			if !maps.Equal(w.counters, amounts) {
				t.Errorf("%d keys, wait %v: got %v", n, wait, w.counters)
			}
		}
	}
}

func TestMismatchNamesFunctionAndCall(t *testing.T) {
	exists := &txn.Precondition{Exists: true}
	for message, changed := range map[string]txn.Function{
		`call 2, counter "b" Add, has a different argument`:     calling(add("a", 1), add("b", 9)),
		`call 1, counter "a" Add, has a different argument`:     calling(add("a", 1).Require(exists), add("b", 2)),
		`call 2 is counter "b" read instead of counter "b" Add`: calling(add("a", 1), read("b")),
		`it does not call counter "b" Add`:                      calling(add("a", 1), add("c", 2)),
	} {
		w := newWorld(t, calling(add("a", 1), add("b", 2)))
		w.run()
		w.f = changed
		want(t, w.finish(), Diverged, "ABORTED", "function test.F", message)
	}
}

func TestFunctionThatCallsAnotherInstanceInEveryRunDiverges(t *testing.T) {
	runs := 0
	w := newWorld(t, body(func(tx txn.Tx) error {
		runs++
		_, err := txn.Call(tx, add(fmt.Sprint(runs), 1)).Get()
		return err
	}).function())
	want(t, w.finish(), Diverged, `such as counter "1" Add`)
}

func TestReplayAcceptsAnotherEncodingOfPayload(t *testing.T) {
	w := newWorld(t, calling(add("a", 1)))
	w.run()
	s := w.visit.GetSteps()[0]
	// The last value wins.
	s.Payload = append(protowire.AppendVarint(protowire.AppendTag(nil, 2, protowire.VarintType), 9), s.GetPayload()...)
	want(t, w.finish(), Returned)
}

// Nothing that a function does after it was suspended counts.
func TestSwallowedSuspensionIsIgnored(t *testing.T) {
	for name, after := range map[string]body{
		"returns":       func(txn.Tx) error { return nil },
		"fails":         func(txn.Tx) error { return errors.New("no") },
		"panics":        func(txn.Tx) error { panic("no result") },
		"calls":         func(tx txn.Tx) error { txn.Call(tx, add("local", 1)); return nil },
		"breaks a rule": func(tx txn.Tx) error { txn.Call(tx, add("", 1)); return nil },
		"retries forever": func(tx txn.Tx) error {
			for {
				if _, err := txn.Call(tx, add("local", 1)).Get(); err == nil {
					return nil
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, body(func(tx txn.Tx) error {
				if _, err := txn.Call(tx, add("a", 1)).Get(); err != nil {
					return after(tx)
				}
				return nil
			}).function())
			w.worker = "local"
			want(t, w.finish(), Returned)
			if !slices.Equal(w.ran, []string{"a"}) {
				t.Errorf("ran %v", w.ran)
			}
		})
	}
}

func TestPollingOneFutureEnds(t *testing.T) {
	w := newWorld(t, body(func(tx txn.Tx) error {
		for sum := txn.Call(tx, add("a", 1)); ; {
			if _, err := sum.Get(); err == nil {
				return nil
			}
		}
	}).function())
	want(t, w.finish(), Returned)
}

func TestEndlessLoopWithCallsIsInvalid(t *testing.T) {
	endless := body(func(tx txn.Tx) error {
		for {
			txn.Call(tx, read("a"))
		}
	}).function()
	w := newWorld(t, endless)
	want(t, w.run(), Invalid, "function test.F makes more than 16384 calls")
	if n := len(w.visit.GetSteps()); n != txnlimit.MaxSteps {
		t.Errorf("%d calls were recorded", n)
	}
	want(t, newWorld(t, asSaga(endless)).run(), Invalid, "function test.F makes more than 2048 calls")
}

func TestErrorOfCall(t *testing.T) {
	want(t, newWorld(t, calling(add("a", limit+1), add("b", 1))).finish(), Failed, "FAILED_PRECONDITION", "a is full")
	handled := newWorld(t, body(func(tx txn.Tx) error {
		_, err := txn.Call(tx, add("a", limit+1)).Get()
		if txn.CodeOf(err) == errcode.FailedPrecondition {
			_, err = txn.Call(tx, add("b", 1)).Get()
		}
		return err
	}).function())
	want(t, handled.finish(), Returned)
	if !maps.Equal(handled.counters, map[string]uint32{"b": 1}) {
		t.Errorf("got %v", handled.counters)
	}
}

func TestOnlyErrorsThatFunctionCreatesAreFinal(t *testing.T) {
	outage := txn.Errorf(errcode.Unavailable, "the index is being built")
	refusal := txnstate.ApplicationError(txn.Errorf(errcode.Unavailable, "closed today"))
	same := func(err error) error { return err }
	reword := func(err error) error { return txn.Errorf(txn.CodeOf(err), "reserve: %w", err) }
	for name, c := range map[string]struct {
		ofCall *txn.Error
		handle func(error) error
		final  bool
	}{
		"passed on":          {outage, same, false},
		"wrapped":            {outage, func(err error) error { return fmt.Errorf("reserve: %w", err) }, false},
		"with a detail":      {outage, func(err error) error { return txn.AsError(err).With("seat", "a") }, false},
		"with context":       {outage, reword, false},
		"with another code":  {outage, func(err error) error { return txn.Errorf(errcode.Aborted, "%w", err) }, true},
		"replaced":           {outage, func(error) error { return txn.Errorf(errcode.Unavailable, "sold out") }, true},
		"refusal":            {refusal, same, true},
		"refusal in context": {refusal, reword, true},
	} {
		w := newWorld(t, body(func(tx txn.Tx) error {
			_, err := txn.Call(tx, read("a")).Get()
			return c.handle(err)
		}).function())
		out := w.set().Run(w.visit, hostFunc(func(s *rkcyv1.Step) error {
			s.Result = &rkcyv1.StepResult{Error: txnstate.ErrorToProto(c.ofCall)}
			return nil
		}))
		want(t, out, Failed)
		if retried := txnstate.MayRunAgain(txnstate.ErrorToProto(out.Err)); retried == c.final {
			t.Errorf("%s: %v is retried: %v", name, out.Err, retried)
		}
	}
}

func TestTxIsUnusableAfterReturn(t *testing.T) {
	var kept txn.Tx
	w := newWorld(t, body(func(tx txn.Tx) error { kept = tx; return nil }).function())
	want(t, w.run(), Returned)
	failure := make(chan error)
	go func() { // nothing would recover a panic here
		_, err := txn.Call(kept, add("a", 1)).Get()
		failure <- err
	}()
	if err := <-failure; txn.CodeOf(err) != errcode.Internal {
		t.Errorf("got %v", err)
	}
	later := newWorld(t, body(func(txn.Tx) error { txn.Call(kept, add("a", 1)); return nil }).function())
	if out := later.run(); out.State != Panicked || len(w.visit.GetSteps()) > 0 {
		t.Errorf("got %+v and the calls %v", out, w.visit.GetSteps())
	}
}

func TestGeneratedValuesAreStable(t *testing.T) {
	var runs [][]any
	w := newWorld(t, body(func(tx txn.Tx) error {
		runs = append(runs, []any{tx.NewKey(), tx.NewKey(), tx.Rand().Uint64(), tx.Rand().Uint64(), tx.ID(), tx.Now(), tx.Caller()})
		_, err := txn.Call(tx, add("a", 1)).Get()
		return err
	}).function())
	anna := txn.Caller{ID: "jwt:anna", Name: "anna", Tenant: "north", EndUser: true}
	txnstate.SetCaller(w.visit.GetTxn(), anna)
	w.finish()
	w.visit = txnstate.Restart(w.visit)
	w.finish()
	first := runs[0]
	if slices.ContainsFunc(runs, func(r []any) bool { return !slices.Equal(r, first) }) ||
		first[5] != any(time.UnixMilli(1000).UTC()) || first[6] != any(anna) {
		t.Errorf("got %v", runs)
	}
	if key, err := txn.ParseID(fmt.Sprint(first[0])); err != nil || key[6]>>4 != 7 || key[8]>>6 != 2 ||
		!bytes.HasPrefix(w.visit.GetTxn().GetId(), key[:6]) {
		t.Errorf("the key %v is not a UUIDv7 with the time of the transaction: %v", first[0], err)
	}

	// Another transaction, each step of a saga, and each compensation get other values.
	runs = runs[:1]
	newWorld(t, w.f).run()
	step := &rkcyv1.Step{Function: "test.F", Compensation: "test.F", Result: &rkcyv1.StepResult{}}
	w.visit.Txn.Mode = rkcyv1.Mode_MODE_SAGA
	for _, s := range []*rkcyv1.Saga{{}, {Position: 1}, {Undo: &rkcyv1.Error{}}, {Position: 1, Undo: &rkcyv1.Error{}}} {
		s.Steps, w.visit.Saga = []*rkcyv1.Step{step, step}, s
		w.set().Run(w.visit, w)
	}
	distinct := map[any]bool{}
	for _, r := range runs {
		for _, value := range r[:4] {
			distinct[value] = true
		}
	}
	if len(distinct) != 4*6 {
		t.Errorf("some values repeat: %v", runs)
	}
}

// Only a call whose instance cannot exist may skip the database lookup.
func TestNewKeysAreMarked(t *testing.T) {
	f := body(func(tx txn.Tx) error {
		one, two, published, late := tx.NewKey(), tx.NewKey(), tx.NewKey(), tx.NewKey()
		publish := add("a", 0)
		publish.Payload = &rkcyv1.Participant{Topic: published}
		for _, s := range []txn.TypedStep[*number]{
			add(one, 1), add("1/"+two, 1), add(txn.NewID().String(), 1), add(one, 1), publish, add(published, 1),
		} {
			txn.Call(tx, s)
		}
		if s := tx.(txn.Saga); s.Version() > 0 {
			txn.Call(tx, txn.Invoke[*number](txn.Function{Name: "test.G"}, nil).WithoutCompensation())
			txn.Call(tx, add(late, 1))
		}
		return nil
	}).function()
	s := asSaga(f)
	s.Version = 1
	for marks, f := range map[string]txn.Function{"++-+-+": f, "++------": s} {
		w, got := newWorld(t, f), ""
		w.run()
		for _, c := range txnstate.Calls(w.visit) {
			got += map[bool]string{true: "+", false: "-"}[c.GetNewKey()]
		}
		if got != marks {
			t.Errorf("saga %v: got %s, want %s", f.Saga, got, marks)
		}
	}
}

// about returns f with a call of About at its start.
func about(key string, f txn.Function) txn.Function {
	run := f.Run
	f.Run = func(tx txn.Tx, in proto.Message) (proto.Message, error) {
		tx.About("counter", key)
		return run(tx, in)
	}
	return f
}

func TestSubject(t *testing.T) {
	for name, c := range map[string]struct {
		f       txn.Function
		version uint64
		// required is the index of the call that gets the request's precondition. If invalid is set, none can.
		required int
		invalid  string
	}{
		"one instance":       {f: calling(add("a", 1), add("a", 2)), version: 3},
		"several instances":  {f: calling(add("a", 1), add("b", 2)), invalid: "use About"},
		"About":              {f: about("b", calling(add("a", 1), add("b", 2), add("b", 3), add("c", 9))), version: 5, required: 1},
		"About in a saga":    {f: asSaga(about("b", calling(add("a", 1), add("b", 2)))), version: 2, required: 1},
		"subject not called": {f: about("b", calling(add("a", 1))), invalid: "does not call its subject"},
		"no calls":           {f: calling(), invalid: "does not call its subject"},
		"own precondition": {
			f: calling(add("a", 1).Require(&txn.Precondition{Absent: true})), version: 1, invalid: "cannot have another",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if out := newWorld(t, c.f).finish(); out.State != Returned || out.Result.GetVersion() != c.version {
				t.Errorf("got %+v, want version %d", out, c.version)
			}
			w := newWorld(t, c.f)
			w.visit.Txn.Call.Precondition = &txn.Precondition{Exists: true}
			if c.invalid != "" {
				want(t, w.finish(), Invalid, "INVALID_ARGUMENT", "test.F", c.invalid)
				return
			}
			want(t, w.finish(), Returned)
			for i, s := range txnstate.Calls(w.visit) {
				if s.GetPrecondition().GetExists() != (i == c.required) {
					t.Errorf("call %d has the precondition %v", i, s.GetPrecondition())
				}
			}
		})
	}
}

func TestRulesOfTransactions(t *testing.T) {
	readOnly := calling(read("a"), add("b", 1))
	readOnly.ReadOnly = true
	for message, f := range map[string]txn.Function{
		`it is read-only, but calls counter "b" Add`: readOnly,
		"call it from a saga":                        calling(rkcyimpl.AsExternal(add("b", 1))),
		"can have a start time":                      calling(add("b", 1).At(time.Now())),
		"only a saga can wait, or call a function":   calling(txn.Invoke[*number](calling(), nil)),
		"About must precede the first call": body(func(tx txn.Tx) error {
			txn.Call(tx, read("a"))
			tx.About("counter", "a")
			return nil
		}).function(),
		"only a saga can wait": body(func(tx txn.Tx) error { return tx.(txn.Saga).Sleep(0) }).function(),
	} {
		w := newWorld(t, f)
		w.worker = "b"
		want(t, w.run(), Invalid, "INVALID_ARGUMENT", message)
		if len(w.ran) > 0 {
			t.Errorf("%s: ran %v", message, w.ran)
		}
	}
	// An edge that takes the function for read-only has not protected it against retries.
	w := newWorld(t, calling(add("b", 1)))
	w.visit.Txn.Call.Access = rkcyv1.Access_ACCESS_READ
	want(t, w.run(), Invalid, "read-only")
}

// randomProgram returns a function whose keys, amounts and control flow depend on earlier results.
func randomProgram(seed uint64) txn.Function {
	return txn.NewFunction("test.F", func(tx txn.Tx, _ *number) (*number, error) {
		random := rand.New(rand.NewPCG(seed, 0))
		var futures []txn.Future[*number]
		state := uint32(0)
		for range random.IntN(20) {
			key, op := fmt.Sprint((random.Uint32N(6)+state)%6), random.IntN(10)
			switch {
			case op < 4 || len(futures) == 0:
				futures = append(futures, txn.Call(tx, add(key, (random.Uint32()+state)%60)))
			case op == 4:
				futures = append(futures, txn.Call(tx, read(key)))
			case op == 5 && state%7 == 1:
				return nil, txn.Errorf(errcode.NotFound, "state %d", state)
			case op == 5 && state%7 == 2:
				return num(state), nil
			default:
				result, err := futures[random.IntN(len(futures))].Get()
				if err != nil && op == 6 { // otherwise the program carries on, even after a suspension
					return nil, err
				}
				state = state*31 + result.GetAttempt() + 1
			}
		}
		return num(state), nil
	})
}

func TestPlacementDoesNotChangeOutcome(t *testing.T) {
	states := map[State]int{}
	for seed := range uint64(3000) {
		local := newWorld(t, randomProgram(seed))
		local.owner = func(string) string { return "" }
		expected := local.run()
		states[expected.State]++
		for workers := uint64(2); workers <= 6; workers += 2 {
			w := newWorld(t, local.f)
			w.owner = func(key string) string { return fmt.Sprint((seed + 1) * uint64(key[0]) % 7 % workers) }
			got := w.finish()
			same := got.State == expected.State && proto.Equal(got.Result, expected.Result) &&
				txn.CodeOf(got.Err) == txn.CodeOf(expected.Err)
			if !same || got.State == Returned && !maps.Equal(w.counters, local.counters) {
				t.Fatalf("seed %d, %d workers: got %+v and %v; one worker gets %+v and %v",
					seed, workers, got, w.counters, expected, local.counters)
			}
		}
	}
	if len(states) != 2 || states[Returned] < 300 || states[Failed] < 300 {
		t.Errorf("the programs ended in the states %v", states)
	}
}

// The edge reuses the memory of a transaction that has committed.
func TestKeptTxDescribesItsOwnTransaction(t *testing.T) {
	var kept txn.Tx
	w := newWorld(t, body(func(tx txn.Tx) error {
		kept = tx
		return nil
	}).function())
	ann := txn.Caller{ID: "user:ann", Name: "ann", Tenant: "acme", EndUser: true}
	started := w.visit.Txn
	started.Caller, started.OriginalDueMs = ann.ID, 500
	txnstate.SetCaller(started, ann)
	id := txn.ID(started.Id)
	if out := w.set().Run(w.visit, w); out.State != Returned {
		t.Fatalf("the run has ended with %+v", out)
	}

	started.Reset()
	started.Id, started.Caller, started.CallerName = make([]byte, len(id)), "user:bob", "bob"
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		if kept.ID() != id || kept.Caller() != ann || kept.DueTime().UnixMilli() != 500 {
			t.Errorf("got %v, %+v and %v; want %v, %+v and 500 ms", kept.ID(), kept.Caller(), kept.DueTime(), id, ann)
		}
		if key := kept.(txn.Saga).RequestKey(); key != "" {
			t.Errorf("got the request key %s of another transaction", key)
		}
	}()
	<-asked
}
