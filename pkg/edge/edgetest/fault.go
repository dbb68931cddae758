package edgetest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Fault stands before the transactions that handlers run. It may refuse one, wait, or
// make something else of what became of it; run runs it. Faults are called
// concurrently.
type Fault func(ctx context.Context, b *txn.Builder, run Next) (*txn.Result, error)

// Next runs a transaction. Where the client does not wait for its end, the result has
// the id and nothing else.
type Next func(context.Context) (*txn.Result, error)

// Refuse submits nothing, and answers with an error.
func Refuse(err error) Fault {
	return func(context.Context, *txn.Builder, Next) (*txn.Result, error) { return nil, err }
}

// Away is what a platform is like whose brokers are not there: nothing is submitted,
// and the caller may try again.
func Away() Fault {
	return Refuse(txn.Errorf(errcode.Unavailable, "the test has taken the platform away; nothing was submitted"))
}

// LoseAnswer lets the transaction run, and loses what became of it, as an edge does
// that stops in between: the caller does not know.
func LoseAnswer() Fault {
	return func(ctx context.Context, _ *txn.Builder, run Next) (*txn.Result, error) {
		result, err := run(ctx)
		if err != nil {
			return nil, err
		}
		return nil, txn.Errorf(errcode.Unavailable, "the test has lost the answer; transaction %v may have taken effect", result.ID).
			With(errdetail.TxnID, result.ID.String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
	}
}

// Hold lets nothing run before a channel is closed: requests are in flight until
// then, or until their callers have waited long enough. reached, where not nil, gets a
// value for each.
func Hold(until <-chan struct{}, reached chan<- struct{}) Fault {
	return func(ctx context.Context, _ *txn.Builder, run Next) (*txn.Result, error) {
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

// Times is a fault for the first transactions that come, and none for the others.
func Times(n int, f Fault) Fault {
	var mu sync.Mutex
	return func(ctx context.Context, b *txn.Builder, run Next) (*txn.Result, error) {
		mu.Lock()
		hit := n > 0
		if hit {
			n--
		}
		mu.Unlock()
		if !hit {
			return run(ctx)
		}
		return f(ctx, b, run)
	}
}

// faults is a runner with those that were injected before it.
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

// Unwrap returns the runner behind them.
func (f *faults) Unwrap() txn.Runner { return f.runner }

// Run implements txn.Runner.
func (f *faults) Run(ctx context.Context, b *txn.Builder) (*txn.Result, error) {
	return f.before(ctx, b, func(ctx context.Context) (*txn.Result, error) { return f.runner.Run(ctx, b) })
}

// RunFor is for clients that do not wait for the end, see txnclient.Client. A runner that has
// no such method runs to the end.
func (f *faults) RunFor(ctx context.Context, b *txn.Builder, wait time.Duration) (result *txn.Result, id txn.ID, err error) {
	runner, ok := f.runner.(interface {
		RunFor(ctx context.Context, b *txn.Builder, wait time.Duration) (*txn.Result, txn.ID, error)
	})
	if !ok {
		result, err = f.Run(ctx, b)
		return result, id, err
	}
	var left *txn.Result // stands for the result that there is not
	result, err = f.before(ctx, b, func(ctx context.Context) (*txn.Result, error) {
		var result *txn.Result
		var err error
		if result, id, err = runner.RunFor(ctx, b, wait); result == nil && err == nil {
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

// before runs a transaction behind the faults that there are now.
func (f *faults) before(ctx context.Context, b *txn.Builder, run Next) (*txn.Result, error) {
	f.mu.Lock()
	var list []Fault
	for _, n := range slices.Sorted(maps.Keys(f.known)) {
		list = append(list, f.known[n])
	}
	f.mu.Unlock()
	for _, fault := range slices.Backward(list) {
		next := run
		run = func(ctx context.Context) (*txn.Result, error) { return fault(ctx, b, next) }
	}
	return run(ctx)
}
