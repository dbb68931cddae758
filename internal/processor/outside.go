package processor

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// callQueue makes the calls of one command, so many at a time. The others wait in order.
type callQueue struct {
	mu      sync.Mutex
	running int
	waiting []func()
}

func (q *callQueue) do(parallel int, f func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, f)
	if q.running >= parallel {
		return
	}
	q.running++
	go func() {
		for {
			q.mu.Lock()
			if len(q.waiting) == 0 {
				q.running--
				q.mu.Unlock()
				return
			}
			next := q.waiting[0]
			q.waiting = q.waiting[1:]
			q.mu.Unlock()
			next()
		}
	}()
}

// callScope ends the calls of a partition when its worker gives it up.
type callScope struct {
	ctx    context.Context //nolint:containedctx // a lifetime
	cancel context.CancelFunc
}

// makeCalls starts what a batch asked for, which is in the journal now.
func (w *worker) makeCalls(calls []*engine.Call) {
	for _, c := range calls {
		ctx := w.scopeOf(c.Partition).ctx
		w.calling.Add(1)
		w.p.queues[c.Command].do(c.Command.External.Parallel, func() {
			defer w.calling.Done()
			w.makeCall(ctx, c)
		})
	}
}

// stopCalls ends the calls of a partition, also those that are not made yet. Their outcomes do not
// count.
func (w *worker) stopCalls(tp record.TopicPartition) {
	w.scopeOf(tp).cancel()
}

func (w *worker) scopeOf(tp record.TopicPartition) callScope {
	scope, ok := w.calls[tp]
	if !ok {
		scope.ctx, scope.cancel = context.WithCancel(w.base)
		w.calls[tp] = scope
	}
	return scope
}

// lateCall is how long a handler may go on after its context has ended. Then it counts as failed,
// although it still has its place among those that run.
const lateCall = time.Second

func (w *worker) makeCall(ctx context.Context, c *engine.Call) {
	if ctx.Err() != nil {
		return
	}
	var once sync.Once
	tell := func(r *engine.CallResult) {
		once.Do(func() {
			select {
			case w.called <- r:
			case <-ctx.Done():
			}
		})
	}
	timeout := c.Command.External.Timeout
	if c.DeadlineMs != math.MaxInt64 {
		timeout = min(timeout, time.UnixMilli(c.DeadlineMs).Sub(w.cfg.Now()))
	}
	if timeout <= 0 {
		tell(&engine.CallResult{Call: c, Err: txn.Errorf(errcode.ResourceExhausted, "%d other calls were under way all the time, the limit", c.Command.External.Parallel)})
		return
	}
	describe := []any{"txn_id", c.Context.TxnID().String(), "concern", c.Context.Concern(), "key", c.Context.Key(), "command", c.Command.Name}
	defer time.AfterFunc(timeout+lateCall, func() {
		if ctx.Err() == nil {
			w.cfg.Logger.Error("a handler that calls another service does not end with its context; it is called again while it still runs", describe...)
		}
		tell(&engine.CallResult{Call: c, Err: txn.Errorf(errcode.DeadlineExceeded, "the handler has not come back after %v", timeout)})
	}).Stop()
	ctxCall, done := w.p.telemetry.call(ctx, c)
	r := c.Run(ctxCall, timeout)
	done(r.Err)
	if r.Stack != "" {
		w.cfg.Logger.Error("handler panicked", append(describe, "error", r.Err, "stack", r.Stack)...)
	}
	tell(r)
}

// awaitCalls gives handlers whose context has ended some time to come back.
func (w *worker) awaitCalls() {
	for tp := range w.calls {
		w.stopCalls(tp)
	}
	done := make(chan struct{})
	go func() {
		w.calling.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(5 * lateCall):
		w.cfg.Logger.Error("handlers that call other services do not end with their context; the processor does not wait for them")
	}
}
