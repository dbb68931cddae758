package txnfunc

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// number is the request, payload, result and response of the test functions. It uses only the field Attempt.
type number = rkcyv1.Visit

func num(n uint32) *number { return &number{Attempt: n} }

// add returns a step that adds n to a counter, and returns the sum.
func add(key string, n uint32) txn.TypedStep[*number] {
	return rkcyimpl.NewStep("counter", key, "Add", rkcyv1.Access_ACCESS_WRITE, num(n), func() *number { return &number{} }).
		WithoutCompensation()
}

func read(key string) txn.TypedStep[*number] {
	return rkcyimpl.NewStep("counter", key, txn.CommandRead, rkcyv1.Access_ACCESS_READ, nil, func() *number { return &number{} })
}

// limit is the largest value of a counter. An addition that would exceed it fails.
const limit = 100

// body is a test function that returns no value.
type body func(txn.Tx) error

func (b body) function() txn.Function {
	return txn.NewFunction("test.F", func(tx txn.Tx, in *number) (*number, error) { return in, b(tx) })
}

// world runs one transaction on counters that several workers own. It implements Host.
type world struct {
	t        *testing.T
	f        txn.Function
	visit    *rkcyv1.Visit
	counters map[string]uint32
	// owner returns the worker of a key. By default, each key has its own.
	owner func(key string) string
	// worker is where the transaction is.
	worker string
	// ran lists the keys of the calls that have run, in order.
	ran []string
}

func newWorld(t *testing.T, f txn.Function) *world {
	t.Helper()
	started, err := txnstate.NewTransaction(txn.NewID(), txn.Invoke[*number](f, num(0)).Step, time.UnixMilli(1000), time.UnixMilli(2000))
	if err != nil {
		t.Fatal(err)
	}
	w := &world{
		t: t, f: f, visit: &rkcyv1.Visit{Txn: started, Attempt: 1}, counters: map[string]uint32{},
		owner: func(key string) string { return key },
	}
	if f.Saga {
		w.visit.Saga = &rkcyv1.Saga{Version: uint32(f.Version)}
	}
	return w
}

func (w *world) set() Set { return Set{"test.F": &w.f} }

func (w *world) Call(s *rkcyv1.Step) error {
	w.visit.Steps = append(w.visit.Steps, s)
	if w.owner(s.GetKey()) == w.worker {
		s.Result = w.execute(s)
	}
	return nil
}

// execute runs a call. The version of a counter is its value.
func (w *world) execute(s *rkcyv1.Step) *rkcyv1.StepResult {
	w.ran = append(w.ran, s.GetKey())
	in := &number{}
	if err := proto.Unmarshal(s.GetPayload(), in); err != nil {
		w.t.Fatal(err)
	}
	sum := w.counters[s.GetKey()] + in.GetAttempt()
	if sum > limit {
		return &rkcyv1.StepResult{Error: txnstate.ErrorToProto(txn.Errorf(errcode.FailedPrecondition, "%s is full", s.GetKey()))}
	}
	w.counters[s.GetKey()] = sum
	value, _ := proto.Marshal(num(sum))
	return &rkcyv1.StepResult{Value: value, Version: uint64(sum)}
}

// run runs the function once.
func (w *world) run() Outcome {
	if w.visit.GetSaga() == nil {
		return w.set().Run(w.visit, w)
	}
	out := w.set().RunSaga(w.visit)
	if out.State == Suspended {
		w.visit.Saga.Steps = append(w.visit.Saga.Steps, out.Calls...)
	}
	return out
}

// move sends the transaction through the log to the owner of its first outstanding call, and runs the calls there.
func (w *world) move() {
	w.t.Helper()
	w.visit = proto.CloneOf(w.visit)
	calls := txnstate.Calls(w.visit)
	i := slices.IndexFunc(calls, func(s *rkcyv1.Step) bool { return s.GetResult() == nil })
	if i < 0 {
		w.t.Fatal("the function is suspended, but has no outstanding call")
	}
	w.worker = w.owner(calls[i].GetKey())
	for _, s := range calls {
		if s.GetResult() == nil && (w.f.Saga || w.owner(s.GetKey()) == w.worker) {
			s.Result = w.execute(s)
		}
	}
}

// finish runs the function until it is no longer suspended.
func (w *world) finish() Outcome {
	w.t.Helper()
	for range 1000 {
		if out := w.run(); out.State != Suspended {
			return out
		}
		w.move()
	}
	w.t.Fatal("the function does not end")
	return Outcome{}
}

// want checks the state of an outcome, and that its error contains the given words.
func want(t *testing.T, out Outcome, state State, words ...string) {
	t.Helper()
	if out.State != state || (out.Err != nil) != (state >= Failed) {
		t.Fatalf("got state %d and error %v, want state %d", out.State, out.Err, state)
	}
	for _, w := range words {
		if !strings.Contains(out.Err.Error(), w) {
			t.Errorf("%q does not contain %q", out.Err, w)
		}
	}
}

// calling returns a function that makes the given calls, and ignores their results.
func calling(steps ...txn.TypedStep[*number]) txn.Function {
	return body(func(tx txn.Tx) error {
		for _, s := range steps {
			txn.Call(tx, s)
		}
		return nil
	}).function()
}

func TestNewSetRejectsInvalidFunctions(t *testing.T) {
	for name, spoil := range map[string]func(*txn.Function){
		"no name":                  func(f *txn.Function) { f.Name = "" },
		"no body":                  func(f *txn.Function) { f.Run = nil },
		"duplicate":                func(f *txn.Function) { f.Name = "test.F" },
		"built-in name":            func(f *txn.Function) { f.Name = ListName },
		"read-only saga":           func(f *txn.Function) { f.Saga, f.ReadOnly = true, true },
		"negative version":         func(f *txn.Function) { f.Saga, f.Version = true, -1 },
		"version of a transaction": func(f *txn.Function) { f.Version = 1 },
	} {
		f := calling()
		f.Name = "test.G"
		if set, err := NewSet(calling(), f); err != nil || set.Find("test.G").Name != "test.G" {
			t.Fatal(err)
		}
		spoil(&f)
		if _, err := NewSet(calling(), f); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestFunctionThatCannotRun(t *testing.T) {
	w := newWorld(t, calling())
	want(t, Set{"test.G": &w.f}.Run(w.visit, w), Invalid, "UNIMPLEMENTED", `no function "test.F"`, "test.G")
	w.visit.Txn.Call.Payload = []byte{0xff}
	want(t, w.run(), Invalid, "INVALID_ARGUMENT", "the request of test.F")
	w.f.Saga = true
	want(t, w.run(), Invalid, "between a transaction and a saga")
}

func TestPanicNamesFunction(t *testing.T) {
	out := newWorld(t, body(func(txn.Tx) error { panic("secret") }).function()).run()
	want(t, out, Panicked, "INTERNAL", "test.F")
	if out.Panic != "secret" || strings.Contains(out.Err.Message, "secret") ||
		!bytes.Contains(out.Stack, []byte("TestPanicNamesFunction")) {
		t.Errorf("got %v, %v and the stack\n%s", out.Err, out.Panic, out.Stack)
	}
}

type hostFunc func(*rkcyv1.Step) error

func (f hostFunc) Call(s *rkcyv1.Step) error { return f(s) }

// The engine panics to report a violated invariant. That must not pass for a panic of the function.
func TestPanicOfHostIsPassedOn(t *testing.T) {
	w := newWorld(t, body(func(tx txn.Tx) error {
		defer func() { _ = recover() }()
		txn.Call(tx, add("a", 1))
		txn.Call(tx, add("b", 1))
		return nil
	}).function())
	defer func() {
		if got := recover(); got != "violation at a" {
			t.Errorf("got the panic %v", got)
		}
	}()
	w.set().Run(w.visit, hostFunc(func(s *rkcyv1.Step) error { panic("violation at " + s.GetKey()) }))
}

func TestHostStopsRun(t *testing.T) {
	w := newWorld(t, calling(add("a", 1)))
	want(t, w.set().Run(w.visit, hostFunc(func(*rkcyv1.Step) error { return ErrSuspended })), Suspended)
	want(t, w.set().Run(w.visit, hostFunc(func(*rkcyv1.Step) error { return txn.Errorf(errcode.DataLoss, "lost") })), Invalid, "DATA_LOSS")
}

func TestIndependentCallsPrecedeFirstResult(t *testing.T) {
	w := newWorld(t, body(func(tx txn.Tx) error {
		first := txn.Call(tx, add("a", 1))
		txn.Call(tx, add("b", 1))
		_, err := first.Get()
		txn.Call(tx, add("c", 1))
		return err
	}).function())
	w.owner = func(string) string { return w.worker }
	if out := w.run(); out.State != Returned || out.Independent != 2 {
		t.Errorf("got %+v, want 2 independent calls", out)
	}
}

func TestList(t *testing.T) {
	start := func(step txn.Step) (*world, error) {
		w := newWorld(t, calling())
		started, err := txnstate.NewTransaction(txn.NewID(), step, time.Time{}, time.Time{})
		w.visit.Txn = started
		return w, err
	}
	w, _ := start(List(add("b", 1).Step, add("a", 2).Step, add("b", 3).Step).Step)
	got := &rkcyv1.ResultList{}
	if err := proto.Unmarshal(w.finish().Result.GetValue(), got); err != nil || len(got.GetResults()) != 3 ||
		got.GetResults()[2].GetVersion() != 4 {
		t.Errorf("got %v, %v", got, err)
	}
	w, _ = start(List(add("a", 1).Step, add("b", limit+1).Step).Step)
	want(t, w.finish(), Failed, "b is full")
	if !List(read("a").Step).ReadOnly() || List(read("a").Step, add("a", 1).Step).ReadOnly() {
		t.Error("a list must be read-only exactly if all its steps are")
	}
	if _, err := start(List(add("a", 1).Step, add("", 1).Step).Step); txn.CodeOf(err) != errcode.InvalidArgument ||
		!strings.Contains(err.Error(), "step 2") {
		t.Errorf("a list with an invalid step: %v", err)
	}
	forged := &rkcyv1.StepList{Steps: []*rkcyv1.Step{{Concern: "counter", Key: "a", Command: "Add", Result: &rkcyv1.StepResult{}}}}
	w, _ = start(txn.Step{Function: ListName, Payload: forged})
	want(t, w.finish(), Failed, "cannot have a result")
}
