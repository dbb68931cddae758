package edgetest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Fault intercepts the transactions that handlers run. It may reject or delay a transaction, or
// call run and alter the outcome. Faults are called concurrently.
type Fault func(ctx context.Context, step txn.Step, run Next) (*txn.Result, error)

// Next runs the intercepted transaction. If the transaction continues asynchronously, the result
// contains only its ID.
type Next func(context.Context) (*txn.Result, error)

// Reject returns a fault that fails with err, without submitting the transaction.
func Reject(err error) Fault {
	return func(context.Context, txn.Step, Next) (*txn.Result, error) { return nil, err }
}

// Unavailable returns a fault that simulates unavailable brokers: nothing is submitted, and the caller may
// retry.
func Unavailable() Fault {
	return Reject(txn.Errorf(errcode.Unavailable, "injected fault: the platform is unavailable; nothing was submitted"))
}

// LoseResponse returns a fault that runs the transaction but reports an unknown outcome, as if the
// edge had stopped before the response arrived.
func LoseResponse() Fault {
	return func(ctx context.Context, _ txn.Step, run Next) (*txn.Result, error) {
		result, err := run(ctx)
		if err != nil {
			return nil, err
		}
		return nil, txn.Errorf(errcode.Unavailable,
			"injected fault: the response was lost; transaction %v may have taken effect", result.ID).
			With(errdetail.TxnID, result.ID.String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
	}
}

// Block returns a fault that blocks each transaction until the channel "until" is closed or the request's context
// ends. If the channel "reached" is not nil, it receives a value as each transaction arrives.
func Block(until <-chan struct{}, reached chan<- struct{}) Fault {
	return func(ctx context.Context, _ txn.Step, run Next) (*txn.Result, error) {
		if reached != nil {
			select {
			case reached <- struct{}{}:
			case <-ctx.Done():
			}
		}
		select {
		case <-until:
		case <-ctx.Done():
		}
		return run(ctx)
	}
}

// Times returns a fault that applies f to the first n transactions only.
func Times(n int, f Fault) Fault {
	var mu sync.Mutex
	return func(ctx context.Context, step txn.Step, run Next) (*txn.Result, error) {
		mu.Lock()
		hit := n > 0
		if hit {
			n--
		}
		mu.Unlock()
		if !hit {
			return run(ctx)
		}
		return f(ctx, step, run)
	}
}

// faults is a runner that applies the injected faults.
type faults struct {
	runner txn.Runner

	mu    sync.Mutex
	next  int
	known map[int]Fault
}

func (f *faults) add(fault Fault) (remove func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.next++
	n := f.next
	f.known[n] = fault
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.known, n)
	}
}

// Read implements postgres.Reader. The faults do not apply to it.
func (f *faults) Read(ctx context.Context, consistency storage.Consistency, fn func(postgres.Tx) error, concerns ...string) error {
	return postgres.ReaderOf(f.runner).Read(ctx, consistency, fn, concerns...)
}

// Run implements txn.Runner.
func (f *faults) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	if step.Function == txnstate.LookupFunction { // the edge has asked for it, not a handler
		return f.runner.Run(ctx, step)
	}
	return f.before(ctx, step, func(ctx context.Context) (*txn.Result, error) { return f.runner.Run(ctx, step) })
}

// RunFor applies the injected faults to the transaction of an asynchronous request. It waits up to the given
// duration for the outcome, and returns a nil result if the transaction is still running by then. If the
// underlying runner has no RunFor method, the transaction runs to completion instead.
func (f *faults) RunFor(ctx context.Context, step txn.Step, wait time.Duration) (result *txn.Result, id txn.ID, err error) {
	runner, ok := f.runner.(interface {
		RunFor(ctx context.Context, step txn.Step, wait time.Duration) (*txn.Result, txn.ID, error)
	})
	if !ok {
		result, err = f.Run(ctx, step)
		return result, id, err
	}
	var left *txn.Result // placeholder that the faults see instead of a nil result
	result, err = f.before(ctx, step, func(ctx context.Context) (*txn.Result, error) {
		var result *txn.Result
		var err error
		if result, id, err = runner.RunFor(ctx, step, wait); result == nil && err == nil {
			left = &txn.Result{ID: id}
			return left, nil
		}
		return result, err
	})
	if result == left {
		result = nil
	}
	return result, id, err
}

// The "before" method passes a transaction through the injected faults, oldest first, and then to the run
// function.
func (f *faults) before(ctx context.Context, step txn.Step, run Next) (*txn.Result, error) {
	f.mu.Lock()
	var list []Fault
	for _, n := range slices.Sorted(maps.Keys(f.known)) {
		list = append(list, f.known[n])
	}
	f.mu.Unlock()
	for _, fault := range slices.Backward(list) {
		next := run
		run = func(ctx context.Context) (*txn.Result, error) { return fault(ctx, step, next) }
	}
	return run(ctx)
}
