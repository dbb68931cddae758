package saga

import (
	"bytes"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Driver moves a saga from one step to the next. The saga's function is replayed only when it has no queued step, or
// when a step has failed. The engine's Concerns must be those of package datamodel.
type Driver struct{}

var _ driver.Sequencer = Driver{}

func modelOf(p driver.Partition) *datamodel.Concern {
	return p.Model().(*datamodel.Concern)
}

func forward(v *rkcyv1.Visit) driver.Next { return driver.Next{Do: driver.Forward, Visit: v} }

// stop fails a saga for a reason of its own, and reject for one of the platform's.
func stop(v *rkcyv1.Visit, err *txn.Error) driver.Next {
	return driver.Failure(v, driver.Stopped, err)
}

func reject(v *rkcyv1.Visit, err *txn.Error) driver.Next {
	return driver.Failure(v, driver.Rejected, err)
}

// shed rejects a saga because timers take more than limit bytes.
func shed(v *rkcyv1.Visit, limit int64) driver.Next {
	return driver.Failure(v, driver.Shed, txnstate.ErrOverloaded(
		"more than %d MiB of transactions are waiting for external calls or timers, which is the limit of a partition", limit>>20))
}

// Begin implements driver.Driver.
func (Driver) Begin(p driver.Partition, v *rkcyv1.Visit) driver.Next {
	env, unit := p.Env(), txnstate.Unit(v)
	if unit == nil {
		// The saga may later wait in any partition, and cannot be shed then. Only such sagas can take a partition
		// this far beyond its limit.
		if limit := 2 * env.TimerBytes; v.GetSaga() == nil && p.MaxTimerBytes(timers.RoomOf(v)) > limit {
			return shed(v, limit)
		}
		return driver.Next{Do: driver.Replay, Visit: v}
	}
	wait := unit.GetWait()
	if wait != nil && !txnstate.IsWaiting(v) { // the wait begins, and makes the saga accepted work
		if p.Timers().Bytes(timers.RoomOf(v)) > env.TimerBytes && txnstate.CanShed(v) {
			return shed(v, env.TimerBytes)
		}
		wait.UntilMs = max(waitStartMs(v, env.NowMs)+wait.GetDurationMs(), 1)
		driver.StartAt(v, wait.GetUntilMs())
	}
	switch sleeps := wait != nil && unit.GetCommand() == ""; {
	case sleeps && wait.GetUntilMs() > env.NowMs:
		p.Suspend(&timers.Timer{Visit: v, DueMs: wait.GetUntilMs()})
		return driver.Next{}
	case sleeps:
		return afterStep(p, v, &rkcyv1.StepResult{})
	case modelOf(p).External(v) != nil:
		return beginCalls(p, v)
	case txnstate.IsCommand(v): // the saga stays in this partition until its next command
		v.Target = txnstate.Placement(v)
	}
	return driver.Next{Do: driver.Run, Visit: v}
}

// waitStartMs returns the time from which a wait counts. The function may have computed the duration from its own time,
// which comes from another clock, and must not wake up before the time that it meant.
func waitStartMs(v *rkcyv1.Visit, nowMs int64) int64 {
	const maxSkewMs = 1000 // a clock that is further ahead is wrong, and must not hold up the saga
	seenMs := max(v.GetSaga().GetStartMs(), v.GetSaga().GetTimeMs())
	return min(max(seenMs, nowMs), nowMs+maxSkewMs)
}

// Replay implements driver.Sequencer. It runs the function of a saga against its completed steps.
func (Driver) Replay(v *rkcyv1.Visit, functions txnfunc.Set, c *txnfunc.Coroutine) txnfunc.Outcome {
	if v.GetSaga() == nil {
		v.Saga = &rkcyv1.Saga{StartMs: txnstate.EffectiveTimeMs(v)}
		// The version is fixed at the first run, so that later releases can keep the calls of this one.
		if f := functions.Find(v.GetTxn().GetCall().GetFunction()); f != nil {
			v.Saga.Version = uint32(f.Version) // NewSet rejects a negative version
		}
	}
	return c.RunSaga(functions, v)
}

// Progress implements driver.Sequencer. A restart replaces the visit, but keeps its field Saga.
func (Driver) Progress(v *rkcyv1.Visit) (identity any, units uint32) {
	return v.GetSaga(), v.GetSaga().GetPosition()
}

// Replayed implements driver.Sequencer.
func (d Driver) Replayed(p driver.Partition, v *rkcyv1.Visit, out txnfunc.Outcome) driver.Next {
	switch out.State {
	case txnfunc.Returned:
		var last driver.Isolated // the function's result ends the saga as it would end a transaction
		if err := last.CheckResult(v, out.Result, p.Env().RecordBytes); err != nil {
			return reject(v, err)
		}
		return last.Committed(p, v, out.Result, nil)
	case txnfunc.Suspended:
		return d.queue(p, v, out.Calls)
	case txnfunc.Waiting:
		return keepWaiting(p, v)
	default:
		return stop(v, out.Err)
	}
}

// queue adds the new calls of a saga's function, and starts the first.
func (d Driver) queue(p driver.Partition, v *rkcyv1.Visit, calls []*rkcyv1.Step) driver.Next {
	n := txnstate.VisitSize(v)
	for _, s := range calls {
		n += txnstate.StepSize(s)
	}
	if err := txnstate.CheckSize(n, d.SizeLimit(v, p.Env().RecordBytes)); err != nil {
		return reject(v, err)
	}
	appendSteps(v, calls)
	if v.GetTxn().GetExplain() {
		return driver.Next{Do: driver.Explain, Visit: v}
	}
	return forward(v)
}

// Committed implements driver.Driver. The saga keeps the markers, so that the engine can send them again before its
// response.
func (Driver) Committed(p driver.Partition, v *rkcyv1.Visit, result *rkcyv1.StepResult, sent []driver.SentMarker) driver.Next {
	for _, m := range sent {
		v.Saga.Commits = append(v.Saga.Commits, &rkcyv1.SentMarker{To: m.To, Marker: m.Marker})
		v.Saga.Bytes += int64(markerSize(m.To))
	}
	trackOwnVersions(v)
	result.Cancelled = cancelledCalls(v)
	return afterStep(p, v, result)
}

// afterStep continues a saga whose current step or compensation has ended, and has resolved its locks.
func afterStep(p driver.Partition, v *rkcyv1.Visit, result *rkcyv1.StepResult) driver.Next {
	nowMs := p.Env().NowMs
	if txnstate.Undoing(v) {
		accept(v, nowMs) // the function may continue
		return afterUndo(v, endUndo(v))
	}
	// Not only a wait can take long: an external call or an outage delays any step.
	result.TimeMs = nowMs
	if txnstate.IsWaiting(v) {
		driver.StartAt(v, nowMs)
	}
	accept(v, nowMs)
	endStep(v, result)
	switch {
	case p.Cancelled(v): // the cancel request has arrived during an external call
		return stop(v, txnstate.ErrCancelled(v))
	case txnstate.Unit(v) == nil:
		return driver.Next{Do: driver.Replay, Visit: v}
	default:
		return forward(v)
	}
}

// accept makes a saga accepted work, and gives its next step at least the default timeout. From its first effect on,
// the deadline that its caller has chosen limits only how long that caller waits.
func accept(v *rkcyv1.Visit, nowMs int64) {
	t := v.GetTxn()
	t.Accepted, t.DeadlineMs = true, max(t.GetDeadlineMs(), nowMs+quantity.CeilMs(txnstate.DefaultTimeout))
}

// keepWaiting handles a saga whose last step has read an instance that is not ready. The step keeps that result
// while it waits, so that a change of the instance can be recognized.
func keepWaiting(p driver.Partition, v *rkcyv1.Visit) driver.Next {
	rewind(v)
	s := txnstate.Unit(v)
	untilMs := s.GetWait().GetUntilMs()
	if untilMs <= s.GetResult().GetTimeMs() { // only a read after the timeout proves that no signal came in time
		err := txn.Errorf(errcode.DeadlineExceeded, "%s %q was not ready within %v",
			s.GetConcern(), s.GetKey(), time.Duration(s.GetWait().GetDurationMs())*time.Millisecond)
		return afterStep(p, v, &rkcyv1.StepResult{Error: txnstate.ErrorToProto(txnstate.StepError(err, s))})
	}
	driver.StartAt(v, untilMs)
	t := &timers.Timer{Visit: v, DueMs: untilMs}
	p.Suspend(t)
	if !isUnchanged(p, t) { // the replay may have been delayed
		p.Timers().Wake(t.Key)
	}
	return driver.Next{}
}

// isUnchanged reports whether the saga of t waits for an instance that is in memory and is still as the saga has
// read it.
func isUnchanged(p driver.Partition, t *timers.Timer) bool {
	if !t.Awaits {
		return false
	}
	step, now := txnstate.Unit(t.Visit), p.Peek(t.Key)
	if now == nil {
		return false
	}
	value, version := modelOf(p).ReadBy(t.Visit, step, now)
	return version == step.GetResult().GetVersion() && bytes.Equal(value, step.GetResult().GetValue())
}

// Due implements driver.Driver.
func (Driver) Due(p driver.Partition, t *timers.Timer) driver.Next {
	if t.Call != nil {
		return retryCall(p, t)
	}
	v, nowMs := t.Visit, p.Env().NowMs
	// The timer was woken before its timeout, but the instance is still as the saga has read it, so a replay would
	// decide the same.
	if untilMs := txnstate.Unit(v).GetWait().GetUntilMs(); untilMs > nowMs && isUnchanged(p, t) {
		p.Timers().Schedule(t, untilMs)
		return driver.Next{}
	}
	p.Timers().Remove(t)
	if v.GetSaga() != nil && !txnstate.Undoing(v) && txnstate.IsAccepted(v) { // the wait does not count against its timeout
		driver.StartAt(v, nowMs)
	}
	return driver.Next{Do: driver.Admit, Visit: v}
}

// Cancel implements driver.Driver.
func (Driver) Cancel(p driver.Partition, t *timers.Timer) driver.Next {
	switch v := t.Visit; {
	case txnstate.Undoing(v), txnstate.IsHalted(v), t.Calling: // a call in progress is undone when it returns
		return driver.Next{}
	case t.Call != nil:
		return abandonCalls(p, t, txnstate.ErrCancelled(v), nil)
	default:
		return driver.Isolated{}.Cancel(p, t)
	}
}
