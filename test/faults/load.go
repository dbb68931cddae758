package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

const (
	// perConcern is the number of instances per Concern, and clients is the number of concurrent
	// clients.
	perConcern = 6
	clients    = 16
	// opTimeout is the timeout of an operation.
	opTimeout = 8 * time.Second
	// pace is how long a client pauses between operations, and rest is how long it pauses after an
	// operation whose outcome is unknown.
	pace = 20 * time.Millisecond
	rest = 150 * time.Millisecond
)

// operation records a client's request and its outcome.
type operation struct {
	number  int64
	steps   []step
	outcome isolation.Outcome
	err     error
	began   time.Time
	ended   time.Time
	// key is the idempotency key, or empty.
	key string
	// attempts counts the requests that were sent with the key.
	attempts int
	// responses holds the final responses to those requests. They must all be equal.
	responses []response
}

// writes returns the entry that the operation appends to each instance.
func (o *operation) writes() map[isolation.Object]string {
	out := map[isolation.Object]string{}
	for _, s := range o.steps {
		if s.Command == commandEnter {
			out[isolation.Object{Concern: s.Concern, Key: s.Key}] = s.Entry
		}
	}
	return out
}

// load runs the clients and records their operations.
type load struct {
	t        testing.TB
	seed     uint64
	recorder *isolation.Recorder
	number   atomic.Int64
	ok       atomic.Int64
	// keyless makes all clients send requests without idempotency keys. Set it before start.
	keyless bool
	// prefix precedes the key of every instance, so that several loads can share a platform. Set
	// it before create.
	prefix string
	// interval, if not 0, is the mean time between the starts of a client's operations. It replaces
	// pace. Set it before start.
	interval time.Duration
	// own, if set, has a Go client for each of the clients, which then leave keys, timeouts and retries to it. Set it
	// before start.
	own []grpc.ClientConnInterface

	mu      sync.Mutex
	ops     []*operation
	edges   []*grpc.ClientConn
	streams []grpc.ClientConnInterface // to the same edges
	fault   error

	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func newLoad(t testing.TB, seed uint64, edges ...*process) *load {
	t.Helper()
	l := &load{t: t, seed: seed, recorder: isolation.NewRecorder()}
	for _, e := range edges {
		l.edges, l.streams = append(l.edges, e.connect()), append(l.streams, e.share())
	}
	return l
}

// replace makes the clients use e in place of the i-th edge.
func (l *load) replace(i int, e *process) {
	c, stream := e.connect(), e.share()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.edges[i], l.streams[i] = c, stream
}

func (l *load) edge(rng *rand.Rand) *grpc.ClientConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.edges[rng.IntN(len(l.edges))]
}

// keyedEdge returns a way to send a request that has an idempotency key: half of the time, a call stream. A request
// without a key cannot take it, because the Go client would generate one.
func (l *load) keyedEdge(rng *rand.Rand) grpc.ClientConnInterface {
	if rng.IntN(2) == 0 {
		return l.edge(rng)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.streams[rng.IntN(len(l.streams))]
}

func key(i int) string { return fmt.Sprintf("k%d", i) }

// objects returns the instances that the clients use.
func (l *load) objects() (out []isolation.Object) {
	for _, c := range concerns {
		for i := range perConcern {
			out = append(out, isolation.Object{Concern: c, Key: l.prefix + key(i)})
		}
	}
	return out
}

func firstEntry(concern string) string {
	if concern == left || concern == right {
		return entry{0, purse}.String()
	}
	return entry{0, 0}.String()
}

// create creates all instances.
func (l *load) create() {
	l.t.Helper()
	c := l.edge(rand.New(rand.NewPCG(l.seed, 1))) //nolint:gosec // a fixed seed makes the run reproducible
	l.forEach("create", func(o isolation.Object) error {
		_, err := call(l.t.Context(), c, []step{{Concern: o.Concern, Key: o.Key, Command: txn.CommandCreate, Entry: firstEntry(o.Concern)}})
		if status.Code(err) == codes.AlreadyExists {
			return nil
		}
		return err
	})
}

// forEach calls try for all instances concurrently, and repeats the calls that fail.
func (l *load) forEach(what string, try func(isolation.Object) error) {
	l.t.Helper()
	todo := l.objects()
	testkit.Eventually(l.t, what+" every instance", func() error {
		errs := make([]error, len(todo))
		var wg sync.WaitGroup
		for i, o := range todo {
			wg.Go(func() { errs[i] = try(o) })
		}
		wg.Wait()
		var failed []isolation.Object
		for i, err := range errs {
			if err != nil {
				failed, errs[i] = append(failed, todo[i]), fmt.Errorf("%v: %w", todo[i], err)
			}
		}
		todo = failed
		return errors.Join(errs...)
	})
}

// call sends steps to an edge as one transaction, and returns the entries that each step returned.
func call(ctx context.Context, c grpc.ClientConnInterface, steps []step) ([][]string, error) {
	in, err := json.Marshal(steps)
	if err != nil {
		return nil, err
	}
	if _, hasTimeout := c.(*edgeclient.Client); !hasTimeout {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, opTimeout)
		defer cancel()
	}
	out := &wrapperspb.BytesValue{}
	if err := c.Invoke(ctx, method, wrapperspb.Bytes(in), out); err != nil {
		return nil, err
	}
	var answer [][]string
	return answer, json.Unmarshal(out.GetValue(), &answer)
}

// start runs the clients until stop is called.
func (l *load) start() {
	ctx, cancel := context.WithCancel(context.Background())
	l.cancel = cancel
	l.wg.Go(func() { l.keepReading(ctx) })
	for i := range clients {
		l.wg.Go(func() {
			rng := rand.New(rand.NewPCG(l.seed, uint64(i+2))) //nolint:gosec // a fixed seed makes the run reproducible
			for ctx.Err() == nil {
				var o *operation
				var err error
				steps := l.choose(rng)
				// Reads have no key, because a retry would get current data instead of the same response.
				writes := slices.ContainsFunc(steps, func(s step) bool { return s.Command != commandLook })
				switch key := l.newIdempotencyKey(i); {
				case l.own != nil:
					o, err = l.do(i, l.own[i], steps)
				case key != "" && writes:
					o, err = l.doKeyed(ctx, i, rng, key, steps)
				default:
					o, err = l.do(i, l.edge(rng), steps)
				}
				if err != nil {
					l.mu.Lock()
					l.fault = errors.Join(l.fault, err)
					l.mu.Unlock()
					return
				}
				pause := pace
				if l.interval > 0 {
					pause = time.Until(o.began.Add(time.Duration(rng.Int64N(2 * int64(l.interval)))))
				}
				if o.outcome == isolation.Unknown {
					pause = max(pause, rest)
				}
				select {
				case <-ctx.Done():
				case <-time.After(pause):
				}
			}
		})
	}
	l.t.Cleanup(func() { cancel(); l.wg.Wait() })
}

// stop stops the clients and waits for their last responses.
func (l *load) stop() {
	l.t.Helper()
	l.cancel()
	l.wg.Wait()
	if l.fault != nil {
		l.t.Error(l.fault)
	}
}

// choose returns the steps of a random operation. Their entries contain only an amount; load.begin
// later prefixes the operation's number.
func (l *load) choose(rng *rand.Rand) []step {
	enter := func(concern string, amount int64) step {
		return step{
			Concern: concern, Key: l.prefix + key(min(rng.IntN(perConcern), rng.IntN(perConcern))),
			Command: commandEnter, Entry: fmt.Sprint(amount),
		}
	}
	look := func() step {
		return step{Concern: concerns[rng.IntN(len(concerns))], Key: l.prefix + key(rng.IntN(perConcern)), Command: commandLook}
	}
	switch rng.IntN(10) {
	case 0, 1, 2, 3: // the skewed amounts make some transfers overdraw their account
		amount := 1 + rng.Int64N(20)*rng.Int64N(20)
		if rng.IntN(2) == 0 {
			amount = -amount
		}
		return []step{enter(left, -amount), enter(right, amount)}
	case 4, 5:
		steps := []step{enter(list, 0)}
		if rng.IntN(2) == 0 {
			steps = append([]step{{Concern: list, Key: steps[0].Key, Command: commandLook}}, steps...)
		}
		return steps
	case 6, 7:
		return []step{enter(counter, 1)}
	case 8:
		return []step{look()}
	default:
		steps := []step{look(), look()}
		if rng.IntN(2) == 0 {
			steps = append(steps, enter(counter, 1))
		}
		return steps
	}
}

// do runs and records one operation. It returns an error only for an invalid response.
func (l *load) do(client int, c grpc.ClientConnInterface, steps []step) (*operation, error) {
	o := l.begin(steps)
	pending := l.recorder.Begin(client, recorded(o)...)
	answer, err := call(context.Background(), c, o.steps)
	return o, l.finish(o, pending, answer, err)
}

// begin records a new operation and assigns its number.
func (l *load) begin(steps []step) *operation {
	o := &operation{number: l.number.Add(1), steps: steps, outcome: isolation.Unknown, began: time.Now()}
	for i, s := range o.steps {
		if s.Command == commandEnter {
			o.steps[i].Entry = fmt.Sprintf("%d:%s", o.number, s.Entry)
		}
	}
	l.mu.Lock()
	l.ops = append(l.ops, o)
	l.mu.Unlock()
	return o
}

func (l *load) finish(o *operation, pending *isolation.Pending, answer [][]string, err error) error {
	outcome, _ := isolation.OutcomeOf(err)
	var seen [][]int64
	for i, s := range o.steps {
		if outcome != isolation.OK || s.Command != commandLook {
			continue
		}
		numbers, err := operationsIn(&instance{Paths: answer[i]})
		if err != nil {
			return err
		}
		seen = append(seen, numbers)
	}
	pending.End(outcome, seen...)
	l.mu.Lock()
	o.outcome, o.err, o.ended = outcome, err, time.Now()
	l.mu.Unlock()
	if outcome == isolation.OK {
		l.ok.Add(1)
	}
	return unexpectedError(o, err)
}

// operationsIn returns the numbers of the operations that have changed an instance, in order.
func operationsIn(m *instance) ([]int64, error) {
	list, _, err := entries(m)
	numbers := []int64{}
	for _, e := range list {
		if e.op != 0 { // skip the initial entry
			numbers = append(numbers, e.op)
		}
	}
	return numbers, err
}

// unexpectedError checks the error that a request returned. It returns nil if the request succeeded
// or an injected fault can explain the failure, and an error otherwise.
func unexpectedError(o *operation, err error) error {
	if status.Code(err) == codes.Unimplemented && strings.Contains(err.Error(), "unknown service "+serviceName) {
		return nil // the edge was killed, and another program now listens on its port
	}
	if _, unexpected := isolation.OutcomeOf(err); unexpected != nil {
		return fmt.Errorf("operation %d: %w", o.number, unexpected)
	}
	return nil
}

// recorded returns an operation's steps in the form that the isolation checker records.
func recorded(o *operation) (out []isolation.Step) {
	for _, s := range o.steps {
		r := isolation.Step{Verb: isolation.ReadList, Object: isolation.Object{Concern: s.Concern, Key: s.Key}}
		if s.Command == commandEnter {
			r.Verb, r.Value = isolation.Append, o.number
		}
		out = append(out, r)
	}
	return out
}

// awaitRunning waits until the operations that are running now have ended.
func (l *load) awaitRunning() {
	l.t.Helper()
	now := time.Now()
	testkit.Until(l.t, "the running operations end", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return !slices.ContainsFunc(l.ops, func(o *operation) bool { return o.began.Before(now) && o.ended.IsZero() })
	})
}

// succeed waits until n more operations have succeeded, and returns how long it waited for the
// first of them.
func (l *load) succeed(n int) time.Duration {
	l.t.Helper()
	began := time.Now()
	at := l.ok.Load()
	var first time.Duration
	testkit.Eventually(l.t, fmt.Sprintf("%d more operations succeed", n), func() error {
		l.mu.Lock()
		fault := l.fault
		l.mu.Unlock()
		if fault != nil {
			l.t.Fatal(fault)
		}
		got := l.ok.Load() - at
		if got > 0 && first == 0 {
			first = time.Since(began)
		}
		if got < int64(n) {
			return fmt.Errorf("only %d of %d operations have succeeded", got, n)
		}
		return nil
	})
	return first
}
