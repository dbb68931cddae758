package engine

import (
	"bytes"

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
		v.Saga = &rkcyv1.Saga{}
		if f := d.env.cfg.Functions.Find(call.GetFunction()); f != nil {
			v.Saga.Version = uint32(f.Version) //nolint:gosec // NewSet rejects a negative version
		}
	} else {
		d.env.stats.Replays++
	}
	if s := x.crashes.beginAttempt(p, v); s != nil {
		x.deadLetterSuspect(p, s, v)
		return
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
	d.executor.forward(p, v)
}

// endStep continues a saga whose current step or compensation has ended, and has resolved its locks.
func (d *sagaDriver) endStep(p *partition, v *rkcyv1.Visit, result *rkcyv1.StepResult) {
	x := d.executor
	p.touched = true
	if protocol.Undoing(v) {
		if protocol.EndUndo(v) {
			x.forward(p, v)
		} else {
			x.end(p, v, protocol.Compensated(v))
		}
		return
	}
	if protocol.IsWaiting(v) {
		result.TimeMs = d.env.nowMs
		startAt(v, d.env.nowMs)
	}
	if protocol.EndStep(v, result); protocol.Unit(v) == nil {
		d.replay(p, v)
	} else {
		x.forward(p, v)
	}
}

// beginWait starts the sleep of a saga, or its wait for an instance. From then on, the saga is accepted work: its
// caller cannot be expected to outlast the wait, so an outage must not make it fail.
func (d *sagaDriver) beginWait(p *partition, v *rkcyv1.Visit) {
	if limit := d.env.cfg.waitingBytes; p.timers.Bytes() > limit {
		d.executor.shed(p, v, "more than %d MiB of transactions are waiting for external calls or timers, which is the limit of a partition; try again later", limit>>20)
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
	value, version := p.concern.Commands.readBy(t.Visit, step, now)
	return version == step.GetResult().GetVersion() && bytes.Equal(value, step.GetResult().GetValue())
}

// undo starts the compensations of a saga that has failed.
func (d *sagaDriver) undo(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	d.env.stats.Undone++
	protocol.BeginUndo(v, err)
	d.executor.forward(p, v)
}

// retry schedules the next try of a compensation that was rejected or of a replay that has failed, or leaves the
// saga to an operator. Failures due to an unavailable database are not counted.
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
	d.env.stats.Stuck++
	d.env.cfg.Logger.Error("a saga is stuck", "txn_id", txn.ID(v.GetTxn().GetId()).String(), "function", v.GetTxn().GetCall().GetFunction(),
		"compensating", protocol.Undoing(v), "error", err)
	d.out.suspend(p, &timers.Timer{Visit: next, Stuck: true})
	d.executor.respond(next, protocol.Stuck(next, err))
}

// retryStuck resumes a stuck saga at an operator's request.
func (d *sagaDriver) retryStuck(p *partition, r *rkcyv1.Retry) {
	for _, t := range p.timers.Of(txn.ID(r.GetTxnId())) {
		if !t.Stuck {
			continue
		}
		// Save the timer even though it is already due. If its instance must be loaded first, the
		// timer cannot fire in this batch, and so must survive a takeover.
		p.timers.Remove(t)
		t.Visit.Tries, t.Stuck, t.DueMs = 0, false, d.env.nowMs
		p.timers.Add(t)
		d.executor.fireTimers(p)
	}
}

// rejectMisrouted handles a well-formed visit of a saga that cannot run in this partition. A forward visit is
// rejected, which undoes the saga. A compensation is routed again, up to sagaTries times.
func (d *sagaDriver) rejectMisrouted(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	if !protocol.Undoing(v) {
		d.executor.reject(p, v, err)
	} else if v.Tries++; v.GetTries() < sagaTries {
		d.executor.forward(p, v)
	} else {
		d.executor.rejectUnroutable(p, v, err)
	}
}

// resendMarkers sends the commit markers of a saga's steps again before its response. Another worker may have
// sent them first, and nothing else would keep the response from overtaking them. It omits the markers for a
// parent, which must not overtake the updates from its children.
func (d *sagaDriver) resendMarkers(v *rkcyv1.Visit) {
	for _, c := range v.GetSaga().GetCommits() {
		if to := d.env.cfg.Concerns[c.GetTo().GetTopic()]; to != nil && to.Retired == nil && !d.env.parentNames[to.Name()] {
			d.out.sendMarker(c.GetTo(), c.GetMarker())
		}
	}
}
