package processor

import (
	"context"
	"maps"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// refusals are the codes that say no for good. gRPC has other numbers for them.
var refusals = map[codes.Code]errcode.Code{
	codes.InvalidArgument: errcode.InvalidArgument, codes.NotFound: errcode.NotFound, codes.AlreadyExists: errcode.AlreadyExists,
	codes.FailedPrecondition: errcode.FailedPrecondition, codes.PermissionDenied: errcode.PermissionDenied,
	codes.Unauthenticated: errcode.Unauthenticated, codes.Unimplemented: errcode.Unimplemented,
}

// isRefusal reports whether the answer will be the same however often the other service is asked.
func isRefusal(err error) bool {
	return slices.Contains(slices.Collect(maps.Values(refusals)), txn.CodeOf(err))
}

// run makes the call, for at most so long. It needs no engine.
func (c *outsideCall) run(ctx context.Context, timeout time.Duration) (out *called) {
	out = &called{outsideCall: c}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer func() {
		if r := recover(); r != nil {
			out.panicked = string(debug.Stack())
			out.err = txn.Errorf(errcode.Internal, "the handler of %s panicked: %v", c.command.name, r)
		}
	}()
	instance, failure := c.part.concern.commands.decode(c.instance, c.call.Key())
	if failure != nil {
		out.err = failure
		return out
	}
	in := c.command.own.NewPayload()
	if out.err = (payload{c.step.GetPayload(), c.step.GetInputs(), c.results}).decode("payload", c.command.name, in); out.err != nil {
		return out
	}
	call := c.call
	call.Context = ctx
	result, err := c.command.outside.Call(call, instance, in)
	if err == nil {
		out.value, out.err = proto.Marshal(result)
		return out
	}
	if s, ok := status.FromError(err); ok && refusals[s.Code()] != 0 {
		err = txn.Errorf(refusals[s.Code()], "%w", err)
	}
	out.err = err
	return out
}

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
func (w *worker) makeCalls(calls []*outsideCall) {
	for _, c := range calls {
		if w.engine.parts[c.part.tp] != c.part {
			continue // the next owner calls
		}
		ctx := w.scopeOf(c.part.tp).ctx
		w.calling.Add(1)
		w.p.queues[c.command].do(c.command.outside.Parallel, func() {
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

func (w *worker) makeCall(ctx context.Context, c *outsideCall) {
	if ctx.Err() != nil {
		return
	}
	var once sync.Once
	tell := func(r *called) {
		once.Do(func() {
			select {
			case w.called <- r:
			case <-ctx.Done():
			}
		})
	}
	timeout := c.command.outside.Timeout
	if c.untilMs != never {
		timeout = min(timeout, time.UnixMilli(c.untilMs).Sub(w.cfg.Now()))
	}
	if timeout <= 0 {
		tell(&called{outsideCall: c, err: txn.Errorf(errcode.ResourceExhausted, "%d other calls were under way all the time, the limit", c.command.outside.Parallel)})
		return
	}
	describe := []any{"txn_id", c.call.TxnID().String(), "concern", c.call.Concern(), "key", c.call.Key(), "command", c.command.name}
	defer time.AfterFunc(timeout+lateCall, func() {
		if ctx.Err() == nil {
			w.cfg.Logger.Error("a handler that calls another service does not end with its context; it is called again while it still runs", describe...)
		}
		tell(&called{outsideCall: c, err: txn.Errorf(errcode.DeadlineExceeded, "the handler has not come back after %v", timeout)})
	}).Stop()
	ctxCall, done := w.p.telemetry.call(ctx, c)
	r := c.run(ctxCall, timeout)
	done(r.err)
	if r.panicked != "" {
		w.cfg.Logger.Error("handler panicked", append(describe, "error", r.err, "stack", r.panicked)...)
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
