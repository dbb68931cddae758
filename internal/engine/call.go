package engine

import (
	"container/heap"
	"context"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A visit whose step calls another service is among the timers until that has answered. docs/design.md,
// "Calls to other services", says what happens to it.

// The pause behind a call that failed, ms. It doubles from the first to the last.
const (
	callPause    = 200
	callPauseMax = 30_000
)

// Call is a request to call an external service. The caller of Engine.Committed runs it on any
// goroutine, and passes the result to Step. A call may be repeated, also by the next owner.
type Call struct {
	Partition record.TopicPartition
	Command   *Command
	// Context is the argument of the handler, without its context.Context.
	Context concern.Call
	// Headers are those of the transaction.
	Headers map[string]string
	// DeadlineMs is when the call must have ended, in Unix ms. It is math.MaxInt64 for a compensation.
	DeadlineMs int64

	part     *partition
	of       *parked
	instance *rkcyv1.Instance
	step     *rkcyv1.Step
	results  []*rkcyv1.StepResult
}

// CallResult is the result of a Call. A caller that gives up on a call creates one with Err.
type CallResult struct {
	Call *Call
	Err  error
	// Stack is the stack trace if the handler panicked.
	Stack string

	value []byte
}

// outside returns the command of a visit that calls another service, nil if it has none.
func (p *partition) outside(v *rkcyv1.Visit) *Command {
	steps := protocol.StepsOf(v)
	if len(steps) != 1 {
		return nil
	}
	c := p.concern.Commands.byName[protocol.StepAt(v, steps[0]).GetCommand()]
	if c == nil || c.External == nil {
		return nil
	}
	return c
}

// callOut puts a visit aside until another service has answered.
func (e *Engine) callOut(p *partition, v *rkcyv1.Visit) {
	waited := isDelayed(v) && !hasEffects(v) && v.GetTxn().GetEffectiveTimeMs() > v.GetTxn().GetSubmitTimeMs() // so it has had its room
	if p.timers.bytes > e.cfg.parkedBytes && !protocol.Undoing(v) && !waited {
		e.stats.Shed++
		e.refuseForNow(p, v, txn.Errorf(errcode.ResourceExhausted,
			"more than %d MiB of transactions wait here for other services or for their time, the limit; try again later", e.cfg.parkedBytes>>20))
		return
	}
	_, key := protocol.Instance(v)
	if err := e.failed[instanceRef{p, key}]; err != nil && p.instances.Peek(key) == nil && isAccepted(v) && !protocol.Undoing(v) {
		e.refuseForNow(p, v, errUnread(v, err))
		return
	}
	w := e.wait(p, v, e.nowMs, false)
	p.timers.remove(w)
	w.calling = &rkcyv1.CallState{SinceMs: e.nowMs}
	p.timers.add(w) // a call always counts against the limit
	p.recordTimed(w)
	e.call(p, w)
}

// callAgain goes on with a visit whose pause is over, or that another owner has left.
func (e *Engine) callAgain(p *partition, w *parked) {
	e.cause = w.cause
	e.about(w.visit)
	if isAccepted(w.visit) && e.nowMs-w.dueMs > retryPause { // the partition has had no owner
		e.postponeCall(p, w, e.nowMs)
	}
	switch {
	case e.isCancelled(p, w.visit):
		e.refuseCall(p, w, errCancelled(w.visit), nil)
	case e.nowMs > w.callUntil(p):
		e.refuseCall(p, w, w.unanswered(p), nil)
	default:
		e.call(p, w)
	}
}

// callUntil returns when no call of a visit may begin any more, Unix ms.
func (w *parked) callUntil(p *partition) int64 {
	if protocol.Undoing(w.visit) {
		return never
	}
	within := txn.DefaultWithin
	if c := p.outside(w.visit); c != nil {
		within = c.External.Within
	}
	if isAccepted(w.visit) {
		return w.calling.GetSinceMs() + within.Milliseconds()
	}
	return min(w.calling.GetSinceMs()+within.Milliseconds(), deadlineOf(w.visit))
}

// call asks for a call, or ends the step if none is needed.
func (e *Engine) call(p *partition, w *parked) {
	v, id := w.visit, txn.ID(w.visit.GetTxn().GetId())
	i := protocol.StepsOf(v)[0]
	s := protocol.StepAt(v, i)
	c := p.outside(v)
	if c == nil { // a program with another definition has put it aside
		e.refuseCall(p, w, stepError(txn.Errorf(errcode.Unimplemented, "%s calls no other service any more", s.GetCommand()), s), nil)
		return
	}
	en := p.instances.Get(w.key)
	if en == nil {
		if err := errUnread(v, e.failed[instanceRef{p, w.key}]); isAccepted(v) && err.Code == errcode.Unavailable {
			e.postponeCall(p, w, e.retryTime(1))
		} else {
			e.callFailed(p, w, err)
		}
		return
	}
	if failure := protocol.CheckPrecondition(s, en.GetVersion()); failure != nil && !w.tried() {
		e.refuseCall(p, w, stepError(failure, s), nil)
		return
	}
	switch skip, err := txnplan.Skips(s, v.GetResults()); {
	case err != nil:
		e.refuseCall(p, w, stepError(txn.Errorf(errcode.InvalidArgument, "%w", err), s), nil)
		return
	case skip:
		e.answered(p, w, &rkcyv1.StepResult{Version: en.GetVersion(), Skipped: true})
		return
	case en.GetVersion() == 0:
		e.refuseCall(p, w, stepError(txn.Errorf(errcode.NotFound, "%s %q does not exist", s.GetConcern(), w.key), s), nil)
		return
	}
	if !e.beginCallAttempt(p, w) {
		return
	}
	if w.at >= 0 {
		heap.Remove(&p.timers.due, w.at)
	}
	w.underWay, w.version = true, en.GetVersion()
	p.touched = true // so that the journal confirms who owns the partition
	// Unlike the ids of changes, which the same service may get.
	key := fmt.Sprintf("%v.%d", id, i+1)
	undoes := ""
	if protocol.Undoing(v) {
		key, undoes = key+".undo", key
	}
	call := concern.NewCall(e.context(p, v, w.key, en.GetRelated()), key, undoes, int(w.calling.GetFailed())+1)
	e.out.calls = append(e.out.calls, &Call{
		Partition: p.tp, part: p, of: w, Command: c, Context: call, instance: en, step: s, results: v.GetResults(), Headers: v.GetTxn().GetHeaders(), DeadlineMs: w.callUntil(p),
	})
}

// tried reports whether a call may have been made before the one that is known of.
func (w *parked) tried() bool { return w.restored || w.calling.GetFailed() > 0 }

// called takes what became of a call, between begin and finish. One that nobody waits for any more is
// dropped.
func (e *Engine) called(r *CallResult) {
	p, w := r.Call.part, r.Call.of
	if e.parts[p.tp] != p || p.timers.byKey[w.stateKey()] != w || !w.underWay {
		return
	}
	if e.mustPause() {
		e.deferredCalls = append(e.deferredCalls, r)
		return
	}
	w.underWay, w.returned = false, true
	e.clearSuspect(p, w.visit)
	if r.Stack != "" {
		e.stats.Panics++
	}
	e.cause, e.from = w.cause, nil
	e.about(w.visit)
	result := &rkcyv1.StepResult{Value: r.value, Version: w.version}
	switch cancelled := e.isCancelled(p, w.visit); {
	case r.Err != nil && isRefusal(r.Err):
		e.refuseCall(p, w, stepError(r.Err, r.Call.step), nil)
	case cancelled:
		e.refuseCall(p, w, errCancelled(w.visit), result)
	case r.Err != nil:
		e.callFailed(p, w, stepError(r.Err, r.Call.step))
	default:
		e.answered(p, w, result)
	}
	e.drain()
}

// answered goes on with what follows the step.
func (e *Engine) answered(p *partition, w *parked, result *rkcyv1.StepResult) {
	v := w.visit
	results := e.resultsFor(v)
	if !protocol.Undoing(v) {
		results[protocol.StepsOf(v)[0]] = result
	}
	t, failure := e.next(p, v, results, nil)
	if failure != nil {
		e.refuseCall(p, w, failure, result)
		return
	}
	e.endCall(p, w)
	e.stats.Visits++
	if t.Next != nil {
		e.forward(t.Next)
		return
	}
	if t.Commit {
		e.stats.Committed++
	}
	e.settle(v, t)
}

func (e *Engine) endCall(p *partition, w *parked) {
	e.clearSuspect(p, w.visit)
	p.timers.remove(w)
	p.touched = true
	p.state.set(w.stateKey(), nil)
}

// callFailed plans the next call, or gives up. Whether this one has had an effect is not known.
func (e *Engine) callFailed(p *partition, w *parked, err *txn.Error) {
	w.calling = &rkcyv1.CallState{SinceMs: w.calling.GetSinceMs(), Failed: w.calling.GetFailed() + 1, Error: err.ToProto().GetMessage()}
	w.dueMs = e.nowMs + min(int64(callPause)<<min(w.calling.GetFailed()-1, 16), callPauseMax)
	if w.dueMs > w.callUntil(p) {
		e.refuseCall(p, w, w.unanswered(p), nil)
		return
	}
	if w.at >= 0 {
		heap.Fix(&p.timers.due, w.at)
	} else {
		heap.Push(&p.timers.due, w)
	}
	p.recordTimed(w)
}

// unanswered is the error of a step that is given up.
func (w *parked) unanswered(p *partition) *txn.Error {
	s := protocol.StepAt(w.visit, protocol.StepsOf(w.visit)[0])
	last := "the processor that asked is gone"
	if w.calling.GetFailed() > 0 {
		last = w.calling.GetError()
	}
	return stepError(txn.Errorf(errcode.Unavailable, "%s was given up after %v and %d failed calls: %s", s.GetCommand(),
		time.Duration(w.callUntil(p)-w.calling.GetSinceMs())*time.Millisecond, w.calling.GetFailed(), last), s)
}

// refuseCall ends the step with an error. The saga goes back, and undoes this step, too, if a call may
// have had an effect; result is what it returned, nil if that is not known. One that is too large for a
// record is forgotten.
func (e *Engine) refuseCall(p *partition, w *parked, err *txn.Error, result *rkcyv1.StepResult) {
	e.endCall(p, w)
	e.refuse(p, e.withCallResult(w, result), err)
}

// withCallResult returns the visit of a call that has failed. It has a result for the step if a call may have had an effect.
func (e *Engine) withCallResult(w *parked, result *rkcyv1.StepResult) *rkcyv1.Visit {
	v := w.visit
	if (w.tried() || result != nil) && !protocol.Undoing(v) {
		results := e.resultsFor(v)
		if proto.Size(v)+proto.Size(result) > e.cfg.limits.record {
			result = nil
		}
		results[protocol.StepsOf(v)[0]] = &rkcyv1.StepResult{Value: result.GetValue(), Version: max(w.version, 1)}
		v = &rkcyv1.Visit{Txn: v.GetTxn(), Attempt: v.GetAttempt(), Visit: v.GetVisit(), Results: results}
	}
	return v
}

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

// Run calls the handler with a timeout. It does not access the engine.
func (c *Call) Run(ctx context.Context, timeout time.Duration) (out *CallResult) {
	out = &CallResult{Call: c}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer func() {
		if r := recover(); r != nil {
			out.Stack = string(debug.Stack())
			out.Err = txn.Errorf(errcode.Internal, "the handler of %s panicked: %v", c.Command.Name, r)
		}
	}()
	instance, failure := c.part.concern.Commands.decode(c.instance, c.Context.Key())
	if failure != nil {
		out.Err = failure
		return out
	}
	in := c.Command.own.NewPayload()
	if out.Err = (payload{c.step.GetPayload(), c.step.GetInputs(), c.results}).decode("payload", c.Command.Name, in); out.Err != nil {
		return out
	}
	call := c.Context
	call.Context = ctx
	result, err := c.Command.External.Call(call, instance, in)
	if err == nil {
		out.value, out.Err = proto.Marshal(result)
		return out
	}
	if s, ok := status.FromError(err); ok && refusals[s.Code()] != 0 {
		err = txn.Errorf(refusals[s.Code()], "%w", err)
	}
	out.Err = err
	return out
}
