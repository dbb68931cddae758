package engine

import (
	"bytes"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// sagaTries is the number of failed tries of a compensation, or of a replay, after which a saga is stuck.
	sagaTries = 10
	// The pause between tries doubles from sagaPauseMs to maxSagaPauseMs.
	sagaPauseMs    = 100
	maxSagaPauseMs = 10_000
)

// timersFull is the format of the error for a saga that is shed. Its argument is the limit in MiB.
const timersFull = "more than %d MiB of transactions are waiting for external calls or timers, " +
	"which is the limit of a partition; try again later"

// sagaDriver moves a saga from one step to the next. The executor runs each step as an atomic unit. The saga's
// function is replayed only when it has no queued step, or when a step has failed. See docs/design/sagas.md.
type sagaDriver struct {
	env      *environment
	out      *output
	executor *executor
}

// replay runs the function of a saga against its completed steps, and then continues or ends the saga.
func (d *sagaDriver) replay(p *partition, v *rkcyv1.Visit) {
	x, call := d.executor, v.GetTxn().GetCall()
	if v.GetSaga() == nil {
		// The saga may later wait in any partition, and cannot be shed then. Only such sagas can take a partition
		// this far beyond its limit.
		limit := 2 * d.env.cfg.waitingBytes
		if slices.ContainsFunc(d.env.sorted, func(own *partition) bool { return own.timers.Bytes() > limit }) {
			x.shed(p, v, timersFull, limit>>20)
			return
		}
	}
	if !x.beginAttempt(p, v) {
		return
	}
	if v.GetSaga() == nil {
		v.Saga = &rkcyv1.Saga{}
		if f := d.env.cfg.Functions.Find(call.GetFunction()); f != nil {
			v.Saga.Version = uint32(f.Version) //nolint:gosec // NewSet rejects a negative version
		}
	} else {
		d.env.stats.Replays++
	}
	x.runner.started()
	watch := x.runner.beginFunction(v, call)
	out := d.env.cfg.Functions.RunSaga(v)
	x.runner.endFunction(watch)
	x.runner.functionFinished(p, v, call, out)
	x.crashes.endAttempt(true) // a replay depends on neither the cache nor locks
	switch out.State {
	case function.Returned:
		if err := d.env.cfg.checkResponse(out.Result); err != nil {
			x.reject(p, v, err)
			return
		}
		x.end(p, v, protocol.Success(v, out.Result))
	case function.Suspended:
		d.queue(p, v, out.Calls)
	case function.Waiting:
		d.keepWaiting(p, v)
	case function.Diverged:
		d.env.stats.Mismatches++
		d.retry(p, v, out.Err)
	case function.Panicked:
		x.rejectPanicked(p, v, call, out)
	case function.Invalid:
		x.rejectUnlessOutdated(p, v, out.Err)
	case function.Failed:
		d.rollBack(p, v, out.Err)
	default:
		x.reject(p, v, out.Err)
	}
}

// queue adds the new calls of a saga's function, and starts the first.
func (d *sagaDriver) queue(p *partition, v *rkcyv1.Visit, calls []*rkcyv1.Step) {
	n := sizeOfVisit(v)
	for _, s := range calls {
		n += protocol.StepSize(s)
	}
	if err := d.env.cfg.checkSize(v, n); err != nil {
		d.executor.reject(p, v, err)
		return
	}
	protocol.Append(v, calls)
	if v.GetTxn().GetExplain() {
		d.executor.endExplained(p, v, nil)
		return
	}
	d.executor.forward(p, v)
}

// endStep continues a saga whose current step or compensation has ended, and has resolved its locks.
func (d *sagaDriver) endStep(p *partition, v *rkcyv1.Visit, result *rkcyv1.StepResult) {
	x := d.executor
	p.touched = true
	if protocol.Undoing(v) {
		accept(v, d.env.nowMs) // the function may continue
		d.undoNext(p, v, protocol.EndUndo(v))
		return
	}
	if protocol.IsWaiting(v) {
		result.TimeMs = d.env.nowMs
		startAt(v, d.env.nowMs)
	}
	accept(v, d.env.nowMs)
	protocol.EndStep(v, result)
	switch {
	case p.cancels.applies(v, d.env.nowMs): // the cancel request has arrived during an external call
		x.reject(p, v, errCancelled(v))
	case protocol.Unit(v) == nil:
		d.replay(p, v)
	default:
		x.forward(p, v)
	}
}

// beginWait starts the sleep of a saga, or its wait for an instance. From then on, the saga is accepted work.
func (d *sagaDriver) beginWait(p *partition, v *rkcyv1.Visit) {
	if limit := d.env.cfg.waitingBytes; p.timers.Bytes() > limit && canShed(v) {
		d.executor.shed(p, v, timersFull, limit>>20)
		return
	}
	wait := protocol.Unit(v).GetWait()
	wait.UntilMs = max(d.env.nowMs+wait.GetDurationMs(), 1)
	startAt(v, wait.GetUntilMs())
	d.executor.visit(p, v)
}

// sleep suspends a saga until the end of its sleep, or continues it if that time has come.
func (d *sagaDriver) sleep(p *partition, v *rkcyv1.Visit) {
	if untilMs := protocol.Unit(v).GetWait().GetUntilMs(); untilMs > d.env.nowMs {
		d.out.suspend(p, &timers.Timer{Visit: v, DueMs: untilMs})
		return
	}
	d.endStep(p, v, &rkcyv1.StepResult{})
}

// keepWaiting handles a saga whose last step has read an instance that is not ready. The step keeps that result
// while it waits, so that a change of the instance can be recognized.
func (d *sagaDriver) keepWaiting(p *partition, v *rkcyv1.Visit) {
	protocol.Rewind(v)
	s := protocol.Unit(v)
	if s.GetWait().GetUntilMs() <= s.GetResult().GetTimeMs() { // only a read after the timeout proves that no signal came in time
		err := txn.Errorf(errcode.DeadlineExceeded, "%s %q was not ready within %v", s.GetConcern(), s.GetKey(), duration(s.GetWait().GetDurationMs()))
		d.endStep(p, v, &rkcyv1.StepResult{Error: protocol.StepError(err, s).ToProto()})
		return
	}
	startAt(v, s.GetWait().GetUntilMs())
	t := &timers.Timer{Visit: v, DueMs: s.GetWait().GetUntilMs()}
	if d.out.suspend(p, t); !isUnchanged(p, t) { // the replay may have been delayed
		p.timers.Wake(t.Key)
	}
}

// isUnchanged reports whether the saga of t waits for an instance that is in memory and is still as the saga has
// read it.
func isUnchanged(p *partition, t *timers.Timer) bool {
	if !t.Awaits() {
		return false
	}
	step, now := protocol.Unit(t.Visit), p.instances.Peek(t.Key)
	if now == nil {
		return false
	}
	value, version := p.model().ReadBy(t.Visit, step, now)
	return version == step.GetResult().GetVersion() && bytes.Equal(value, step.GetResult().GetValue())
}

// rollBack fails a saga that holds no locks, and undoes those of its steps that have a compensation. If it has others,
// only its function or an operator may decide that.
func (d *sagaDriver) rollBack(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	protocol.Interrupt(v)
	if !protocol.NeedsUndo(v) {
		d.executor.abort(p, v, protocol.Failure(v, protocol.AtStep(v, err)))
		return
	}
	p.touched = true
	d.env.stats.Undone++
	protocol.BeginUndo(v, err)
	d.executor.forward(p, v)
}

// undoNext continues a saga after one of its compensations, or ends it if more is false.
func (d *sagaDriver) undoNext(p *partition, v *rkcyv1.Visit, more bool) {
	if more {
		d.executor.forward(p, v)
	} else {
		d.executor.end(p, v, protocol.Compensated(v))
	}
}

// halt leaves a saga to an operator, because it has failed after a step that cannot be undone. Undoing only the other
// steps could refund a debit and keep its credit. The saga must hold no locks.
func (d *sagaDriver) halt(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	next := protocol.Restart(v)
	cause := *protocol.AtStep(v, err)
	cause.Message += "; the saga has a step that cannot be undone"
	next.Saga.Halted, next.Saga.Cause = err.Code, cause.ToProto().GetMessage() // truncated
	d.markStuck(p, next, &cause)
}

// markStuck suspends a saga until an operator retries it, and tells its caller.
func (d *sagaDriver) markStuck(p *partition, v *rkcyv1.Visit, cause *txn.Error) {
	d.env.stats.Stuck++
	d.env.cfg.Logger.Error("a saga is stuck", "txn_id", txn.ID(v.GetTxn().GetId()).String(), "function", v.GetTxn().GetCall().GetFunction(),
		"compensating", protocol.Undoing(v), "error", cause)
	d.out.suspend(p, &timers.Timer{Visit: v, Stuck: true})
	d.executor.respond(p, v, protocol.Stuck(v, cause))
}

// failPersistent handles a failure of the platform that is unlikely to end soon, such as an unreadable row. That is no
// reason to undo a saga with effects, which tries again and is then stuck. Any other transaction is rejected.
func (d *sagaDriver) failPersistent(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	if !protocol.HasEffects(v) {
		d.executor.reject(p, v, err)
		return
	}
	p.touched = true
	d.retry(p, v, err)
}

// retry schedules the next try of a compensation, a replay or a step that cannot run, or leaves the saga to an
// operator. Failures due to an unavailable database are not counted.
func (d *sagaDriver) retry(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	d.executor.release(v, false)
	next := protocol.Restart(v)
	if next.Mismatches = 0; err.Code != errcode.Unavailable {
		next.Tries++
	}
	if saga := next.GetSaga(); saga != nil {
		saga.Cause = err.ToProto().GetMessage() // truncated
	}
	if next.GetTries() < sagaTries {
		pause := min(int64(sagaPauseMs)<<max(next.GetTries(), 1)>>1, maxSagaPauseMs)
		if !protocol.Undoing(next) { // the caller's deadline must not undo a saga that is only waiting for an upgrade
			startAt(next, d.env.nowMs+pause)
		}
		d.out.suspend(p, &timers.Timer{Visit: next, DueMs: d.env.nowMs + pause})
		return
	}
	d.markStuck(p, next, err)
}

// retryStuck resumes or abandons a stuck saga at an operator's request.
func (d *sagaDriver) retryStuck(p *partition, r *rkcyv1.Retry) {
	for _, t := range p.timers.Of(txn.ID(r.GetTxnId())) {
		switch {
		case !t.Stuck:
		case r.GetAbandonAttempt() == 0:
			// Save the timer even though it is already due. If its instance must be loaded first, the
			// timer cannot fire in this batch, and so must survive a takeover.
			p.timers.Remove(t)
			t.Visit.Tries, t.Stuck, t.DueMs = 0, false, d.env.nowMs
			if s := t.Visit.GetSaga(); s != nil {
				s.Resumed, s.Halted = s.GetResumed() || s.GetHalted() != 0, 0
			}
			p.timers.Add(t)
			d.executor.fireTimers(p)
		case r.GetAbandonAttempt() == t.Visit.GetAttempt() && t.Err == nil:
			p.timers.Remove(t)
			d.abandon(p, t.Visit)
		}
	}
}

// abandon undoes as much as possible of a stuck saga.
func (d *sagaDriver) abandon(p *partition, v *rkcyv1.Visit) {
	if protocol.Undoing(v) {
		d.undoNext(p, v, protocol.SkipUndo(v))
		return
	}
	if s := v.GetSaga(); s != nil {
		s.Halted = 0
	}
	d.rollBack(p, v, txn.Errorf(errcode.Cancelled, "the saga was stuck, and an operator has abandoned it"))
}

// reroute handles a well-formed visit of a saga that has arrived at the wrong partition. It is routed again, up to
// sagaTries times.
func (d *sagaDriver) reroute(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	v.Tries++
	if v.GetTries() < sagaTries {
		d.executor.forward(p, v)
	} else {
		d.retry(p, v, err)
	}
}

// resendMarkers sends the commit markers of a saga's steps again before its response. Another worker may have
// sent them first, and nothing else would keep the response from overtaking them.
func (d *sagaDriver) resendMarkers(v *rkcyv1.Visit) {
	for _, c := range v.GetSaga().GetCommits() {
		if to := d.env.cfg.Concerns[c.GetTo().GetTopic()]; to != nil && to.Retired == nil {
			d.out.sendMarker(c.GetTo(), c.GetMarker())
		}
	}
}
