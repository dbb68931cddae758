package processor

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// callRunner runs the external calls of one worker in the background and collects their results.
type callRunner struct {
	member *member
	// results carries results from the goroutines of the calls to the worker goroutine.
	results chan *driver.CallResult
	// wg tracks the calls that are queued or running.
	wg sync.WaitGroup

	// The remaining fields belong to the worker goroutine.

	// pending holds the results to pass to the engine's next Step.
	pending []*driver.CallResult
	// scopes maps each partition to the context of its calls.
	scopes map[logrecord.TopicPartition]callScope
}

// callScope is the context of a partition's calls. It is canceled when the worker releases or
// restores the partition.
type callScope struct {
	ctx    context.Context //nolint:containedctx // outlives the function that starts a call
	cancel context.CancelFunc
}

// start queues the calls of a batch. The batch must be committed.
func (cr *callRunner) start(calls []*driver.Call) {
	for _, started := range calls {
		c := saga.CallOf(started)
		ctx := cr.scopeOf(c.Partition).ctx
		cr.wg.Add(1)
		// A call that starts at the last moment times out with an unknown outcome, and must be compensated. Under lasting
		// overload that would be the fate of every call. So the queue may take only part of the step's time.
		queue, needed := cr.member.p.queues[c.Command], min(c.Command.External.Timeout, cr.timeLeft(c)/2)
		call := func(waited bool) (succeeded bool) {
			defer cr.wg.Done()
			switch {
			case ctx.Err() != nil: // the partition was given up while the call was queued; its next owner makes it
				return false
			case waited && cr.timeLeft(c) <= needed: // a call that was never made needs no compensation
				cr.report(ctx, &driver.CallResult{Call: c.Call, Err: queue.reject(), Unsent: true})
				return false
			default:
				return cr.run(ctx, c)
			}
		}
		if queue.destinations == nil {
			queue.do(func(waited bool) { call(waited) })
		} else if accepted := queue.destinations.do(c.Context.Key(), c.Context.Attempt() > 1, call); !accepted {
			go cr.turnAway(ctx, c) // this goroutine receives the result
		}
	}
}

// turnAway fails a best-effort call without making it, so that it backs off like the calls that its destination has failed.
func (cr *callRunner) turnAway(ctx context.Context, c *saga.Call) {
	defer cr.wg.Done()
	err := txn.Errorf(errcode.Unavailable, "the call was not made, because the calls of its instance are failing, or too many are running")
	cr.report(ctx, &driver.CallResult{Call: c.Call, Err: err})
}

// stop cancels the calls of a partition, including queued calls and any call started before the
// next reset. The next owner of the partition repeats them.
func (cr *callRunner) stop(tp logrecord.TopicPartition) {
	cr.scopeOf(tp).cancel()
}

// reset cancels the calls of a partition and allows new ones.
func (cr *callRunner) reset(tp logrecord.TopicPartition) {
	cr.stop(tp)
	delete(cr.scopes, tp)
}

// collect adds the given result, and any others that have already arrived, to the pending results.
func (cr *callRunner) collect(first *driver.CallResult) {
	cr.pending = append(cr.pending, first)
	for len(cr.results) > 0 {
		cr.pending = append(cr.pending, <-cr.results)
	}
}

// take removes and returns the pending results.
func (cr *callRunner) take() (results []*driver.CallResult) {
	results, cr.pending = cr.pending, nil
	return results
}

func (cr *callRunner) scopeOf(tp logrecord.TopicPartition) callScope {
	scope, ok := cr.scopes[tp]
	if !ok {
		scope.ctx, scope.cancel = context.WithCancel(cr.member.base)
		cr.scopes[tp] = scope
	}
	return scope
}

// timeLeft returns the time until a call must have ended.
func (cr *callRunner) timeLeft(c *saga.Call) time.Duration {
	if c.DeadlineMs == math.MaxInt64 { // a call without a deadline, such as a compensation; the subtraction would overflow
		return math.MaxInt64
	}
	return time.UnixMilli(c.DeadlineMs).Sub(cr.member.cfg.Now())
}

// report sends the result of a call to the worker, unless the call has been canceled.
func (cr *callRunner) report(ctx context.Context, r *driver.CallResult) {
	select {
	case cr.results <- r:
	case <-ctx.Done():
	}
}

// callGracePeriod is the time that a call may run past its timeout. The call is then reported as
// failed, but counts against the concurrency limit until its handler returns.
const callGracePeriod = time.Second

// run makes one call and sends at most one result to the worker.
func (cr *callRunner) run(ctx context.Context, c *saga.Call) (succeeded bool) {
	// The timer below and the handler can both have a result. A second one could be taken for that of the next try.
	var once sync.Once
	report := func(r *driver.CallResult) { once.Do(func() { cr.report(ctx, r) }) }
	timeout := min(c.Command.External.Timeout, cr.timeLeft(c))
	if timeout <= 0 {
		report(&driver.CallResult{Call: c.Call, Err: txn.Errorf(errcode.DeadlineExceeded, "no time was left for the call")})
		return false
	}
	attrs := []any{"txn_id", c.Context.TxnID().String(), "concern", c.Context.Concern(), "key", c.Context.Key(), "command", c.Command.Name}
	// A handler that ignores its context cannot be stopped, but its saga must not wait for it forever.
	defer time.AfterFunc(timeout+callGracePeriod, func() {
		if ctx.Err() == nil { // otherwise the partition is gone, and nothing here will retry the call
			cr.member.cfg.Logger.Error("an external call ignores the cancellation of its context; "+
				"it may be retried while it is still running", attrs...)
		}
		report(&driver.CallResult{
			Call: c.Call, Err: txn.Errorf(errcode.DeadlineExceeded, "the external call did not return within %v", timeout),
		})
	}).Stop()
	ctxCall, done := cr.member.p.telemetry.call(ctx, c)
	r := c.Run(ctxCall, timeout)
	done(r.Err)
	if r.Stack != "" {
		cr.member.cfg.Logger.Error("handler panicked", append(attrs, "error", r.Err, "stack", r.Stack)...)
	}
	succeeded = r.Err == nil
	report(r) // r now belongs to the worker
	return succeeded
}

// close cancels all calls and waits a limited time for their handlers to return.
func (cr *callRunner) close() {
	for tp := range cr.scopes {
		cr.stop(tp)
	}
	done := make(chan struct{})
	go func() {
		cr.wg.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(5 * callGracePeriod):
		cr.member.cfg.Logger.Error("external calls ignore the cancellation of their context; stopping without waiting for them")
	}
}
