package saga

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A visit whose step calls an external service is stored as a timer until a call succeeds or the step is abandoned, so
// that the next owner repeats the call after a takeover. The timer is unscheduled while a call is in progress.

// beginCalls suspends a visit and requests its first call.
func beginCalls(p driver.Partition, v *rkcyv1.Visit) driver.Next {
	env, tx := p.Env(), v.GetTxn()
	// Exempt a scheduled saga from the limit, because it was already counted against the limit
	// when it was submitted.
	admitted := tx.GetNotBeforeMs() != 0 && tx.GetEffectiveTimeMs() > tx.GetSubmitTimeMs()
	if p.Timers().Bytes(timers.RoomOf(v)) > env.TimerBytes && txnstate.CanShed(v) && !admitted {
		return shed(v, env.TimerBytes)
	}
	// No call has been made yet, so the step can fail like any other. Past this point, it may need a compensation.
	if _, key := txnstate.Instance(v); p.LoadFailed(key) && !txnstate.Undoing(v) {
		return driver.Failure(v, driver.Transient, p.Missing(v))
	}
	accept(v, env.NowMs)
	t := &timers.Timer{Visit: v, DueMs: env.NowMs, Call: firstCallState(v, env.NowMs)}
	p.Suspend(t)
	return tryCall(p, t)
}

// retryCall resumes a visit whose backoff has ended, or that was inherited from a previous owner.
func retryCall(p driver.Partition, t *timers.Timer) driver.Next {
	nowMs := p.Env().NowMs
	if nowMs-t.DueMs > driver.RetryPauseMs { // the timer is late, so the partition had no owner for a while
		postponeCall(p, t, nowMs)
	}
	switch _, unknown := p.Model().Command(txnstate.Unit(t.Visit).GetCommand()); {
	case p.Cancelled(t.Visit):
		return abandonCalls(p, t, txnstate.ErrCancelled(t.Visit), nil)
	case unknown != nil: // a newer program has begun the call
		postponeCall(p, t, nowMs+driver.MaxRetryPauseMs)
		return driver.Next{}
	case nowMs > callDeadline(p, t):
		return giveUp(p, t, errCallGivenUp(p, t))
	default:
		return tryCall(p, t)
	}
}

// tryCall requests the external call. If the step cannot run, tryCall ends it without a call.
func tryCall(p driver.Partition, t *timers.Timer) driver.Next {
	v, s := t.Visit, txnstate.Unit(t.Visit)
	command := modelOf(p).External(v)
	if command == nil { // the visit was suspended by a program version in which the command was external
		endUncertain(p, t, nil)
		return reject(v, txnstate.StepError(txn.Errorf(errcode.Unimplemented,
			"%s is no longer an external command in this version of the program, so its pending call cannot be made",
			s.GetCommand()), s))
	}
	instance := p.Peek(t.Key)
	if instance == nil {
		err := p.Missing(v)
		if err.Code == errcode.Unavailable {
			postponeCall(p, t, driver.RetryTime(p.Env().NowMs, 1))
			return driver.Next{}
		}
		endUncertain(p, t, nil)
		return driver.Failure(v, driver.Persistent, err)
	}
	switch call := command.Prepare(v, instance); { // before every call, because an earlier try may have failed before it got here
	// A precondition counts only before the first call, which may have taken effect by now.
	case call.Unmet != nil && !mayHaveCalled(t):
		return abandonCalls(p, t, txnstate.StepError(call.Unmet, s), nil)
	case call.Refusal != nil:
		return refuseCall(p, t, txnstate.StepError(call.Refusal, s), mayHaveCalled(t))
	case !p.StartCall(newCall(p, t, command, call)):
		endUncertain(p, t, nil)
		return driver.Next{Do: driver.Quarantine, Visit: v}
	}
	if t.Calling {
		t.Version = instance.GetVersion()
	}
	return driver.Next{}
}

func newCall(p driver.Partition, t *timers.Timer, command *datamodel.Command, call *datamodel.ExternalCall) *driver.Call {
	v := t.Visit
	key, undoes := callKey(t), ""
	if txnstate.Undoing(v) {
		// With the same key, the service would take the compensation for a repetition of the call that it undoes.
		key, undoes = key+".undo", key
	}
	c := &Call{
		Command: command, Headers: v.GetTxn().GetHeaders(), DeadlineMs: callDeadline(p, t), call: call,
		Context: concern.Call(handlerctx.NewCall(handlerctx.CallInputs{
			Step:           handlerctx.Context(modelOf(p).Context(v, t.Key, p.Env().Config)),
			IdempotencyKey: key, Undoes: undoes, Attempt: int(t.Call.GetFailed()) + 1,
		})),
	}
	c.Call = &driver.Call{Request: c, Timer: t}
	return c.Call
}

// callKey returns the idempotency key for the calls of t. The retry of a delivery keeps that of its first saga.
func callKey(t *timers.Timer) string { return cmp.Or(t.Call.GetKey(), txnstate.CallKey(t.Visit)) }

// Returned implements driver.Sequencer.
func (d Driver) Returned(p driver.Partition, r *driver.CallResult) driver.Next {
	t := r.Call.Timer
	v, result := t.Visit, &rkcyv1.StepResult{Value: r.Value, Version: t.Version}
	switch {
	case r.Unsent: // a retry would wait in the same queue, and this call needs no compensation
		return giveUp(p, t, txnstate.StepError(r.Err, txnstate.Unit(v)))
	case r.Err != nil && isRejection(r.Err):
		// A stored refusal is also the outcome of every earlier call. A code alone proves nothing, because the handler,
		// a proxy or the service can refuse a call without looking at its key.
		refusal := *txn.AsError(r.Err)
		stored := refusal.Details[errdetail.StoredResponse] == "true"
		// It speaks only for this key, so it must not reach a handler that has called this saga.
		refusal.Details = maps.Clone(refusal.Details)
		delete(refusal.Details, errdetail.StoredResponse)
		if refusal.Details[errdetail.Outcome] == errdetail.OutcomeKept { // a client would think that the saga has committed
			delete(refusal.Details, errdetail.Outcome)
		}
		err := CallOf(r.Call).call.Conceal(v, &refusal)
		coversAll := stored || isDeclaredFinal(CallOf(r.Call), refusal.Code)
		return refuseCall(p, t, txnstate.StepError(err, txnstate.Unit(v)), mayHaveCalled(t) && !coversAll)
	// The call may have taken effect despite the error. Passing a result makes the saga undo it.
	case r.Err != nil && p.Cancelled(v):
		return abandonCalls(p, t, txnstate.ErrCancelled(v), result)
	case r.Err != nil:
		return failCall(p, t, CallOf(r.Call).Command.External, txnstate.StepError(r.Err, txnstate.Unit(v)))
	}
	// The call has taken effect, but its result cannot be recorded, so it must be undone.
	if err := d.CheckResult(v, result, p.Env().RecordBytes); err != nil {
		return abandonCalls(p, t, err, result)
	}
	p.EndCalls(t)
	return afterStep(p, v, result)
}

// isDeclaredFinal reports whether the options of a command let a rejection speak for the earlier calls too. A code such as
// Unauthenticated or AlreadyExists never does. A step that has a compensation runs it, which is safe in any case.
func isDeclaredFinal(c *Call, code errcode.Code) bool {
	declines := code == errcode.InvalidArgument || code == errcode.FailedPrecondition
	return declines && c.Command.External.RejectedRetryHasNoEffect && txnstate.SagaStep(c.Timer.Visit).GetCompensation() == ""
}

// refuseCall ends the step with a permanent error, which the saga's function may handle. uncertain is true if an
// earlier call may nevertheless have taken effect. The step is then undone first, or the saga halts if the step has no
// compensation.
func refuseCall(p driver.Partition, t *timers.Timer, err *txn.Error, uncertain bool) driver.Next {
	s := txnstate.Unit(t.Visit)
	if txnstate.Undoing(t.Visit) || uncertain && s.GetCompensation() == "" && s.GetAccess() != rkcyv1.Access_ACCESS_READ {
		return abandonCalls(p, t, err, nil)
	}
	p.EndCalls(t)
	return afterStep(p, t.Visit, &rkcyv1.StepResult{Error: txnstate.ErrorToProto(err), Uncertain: uncertain})
}

// failCall handles a call whose effect is unknown: it schedules a retry or abandons the step.
func failCall(p driver.Partition, t *timers.Timer, options *rkcyimpl.External, err *txn.Error) driver.Next {
	t.Call = proto.CloneOf(t.Call)
	t.Call.Failed++
	t.Call.Error = txnstate.ErrorToProto(err).GetMessage()
	pauseMs := backoffMs(options, t.Call.GetFailed()-1)
	bestEffort := isBestEffort(p, t)
	if bestEffort {
		pauseMs = bestEffortPauseMs(options, t)
	}
	env := p.Env()
	dueMs := env.NowMs + pauseMs
	switch {
	case dueMs > callDeadline(p, t):
		return giveUp(p, t, errCallGivenUp(p, t))
	case bestEffort && txnstate.DeliveryOf(t.Visit.GetTxn()) != nil:
		return endAttempt(p, t, dueMs)
	case bestEffort && p.Timers().Bytes(timers.RoomOf(t.Visit)) > env.TimerBytes/2:
		// Dead destinations must leave room for other sagas.
		return giveUp(p, t, errCallFailed(t, "is not retried, because waiting sagas take half of their partition's memory"))
	}
	p.Timers().Schedule(t, dueMs)
	p.Timers().Save(t)
	return driver.Next{}
}

// backoffMs returns the pause between two calls, after it has doubled a number of times.
func backoffMs(o *rkcyimpl.External, doublings uint32) int64 {
	pauseMs, maxMs := quantity.CeilMs(o.Backoff), quantity.CeilMs(o.MaxBackoff)
	for ; doublings > 0 && pauseMs < maxMs; doublings-- {
		pauseMs *= 2
	}
	return min(pauseMs, maxMs)
}

// giveUp ends a step that has no definite response. The function may handle the error only if the call is best effort,
// because it would otherwise assume that the call has had no effect.
func giveUp(p driver.Partition, t *timers.Timer, err *txn.Error) driver.Next {
	if isBestEffort(p, t) {
		return refuseCall(p, t, err, mayHaveCalled(t))
	}
	return abandonCalls(p, t, err, nil)
}

// abandonCalls stops the saga. result is the last call's result, or nil if that is unknown.
func abandonCalls(p driver.Partition, t *timers.Timer, err *txn.Error, result *rkcyv1.StepResult) driver.Next {
	endUncertain(p, t, result)
	return stop(t.Visit, err)
}

// endUncertain removes the timer of a step that is about to fail. The step gets a result if one of its calls may have
// taken effect, so that the saga compensates that step too. The result's value is omitted if it would not fit in a record.
func endUncertain(p driver.Partition, t *timers.Timer, result *rkcyv1.StepResult) {
	p.EndCalls(t)
	v := t.Visit
	if !mayHaveCalled(t) && result == nil || txnstate.Undoing(v) {
		return
	}
	if (Driver{}).CheckResult(v, result, p.Env().RecordBytes) != nil {
		result = nil
	}
	setResult(v, &rkcyv1.StepResult{Value: result.GetValue(), Version: t.Version, Uncertain: true})
}

// mayHaveCalled reports whether an earlier call of the step may have reached the service.
func mayHaveCalled(t *timers.Timer) bool {
	return t.Inherited || t.Call.GetFailed() > 0 || txnstate.Unit(t.Visit).GetResult().GetUncertain()
}

// callDeadline returns the time after which no call of a step may begin, in Unix ms.
func callDeadline(p driver.Partition, t *timers.Timer) int64 {
	if txnstate.Undoing(t.Visit) {
		// A compensation has no fallback, so it is retried for as long as the service is unavailable.
		return math.MaxInt64
	}
	within := txnlimit.DefaultWithin
	if c := modelOf(p).External(t.Visit); c != nil {
		within = c.External.Within
	}
	return t.Call.GetSinceMs() + quantity.CeilMs(within)
}

// postponeCall reschedules the next call to dueMs (Unix ms). It extends the step's
// deadline by the same amount, because the external service did not cause the delay.
func postponeCall(p driver.Partition, t *timers.Timer, dueMs int64) {
	t.Call = proto.CloneOf(t.Call)
	t.Call.SinceMs += dueMs - t.DueMs
	p.Timers().Schedule(t, dueMs)
	p.Timers().Save(t)
}

func errCallGivenUp(p driver.Partition, t *timers.Timer) *txn.Error {
	within := time.Duration(callDeadline(p, t)-t.Call.GetSinceMs()) * time.Millisecond
	return errCallFailed(t, fmt.Sprint("did not succeed within ", within))
}

// errCallFailed returns the error of a step whose calls have failed. what follows the name of the command.
func errCallFailed(t *timers.Timer, what string) *txn.Error {
	s, last := txnstate.Unit(t.Visit), cmp.Or(t.Call.GetError(), "the processor that made the call stopped before it returned")
	message := fmt.Sprintf("external command %s %s (%d failed calls)", s.GetCommand(), what, t.Call.GetFailed())
	if txnstate.HasUserRights(t.Visit.GetTxn()) {
		return txnstate.StepError(txnstate.ErrConcealed(errcode.Unavailable, message, last), s)
	}
	return txnstate.StepError(txn.Errorf(errcode.Unavailable, "%s; last error: %s", message, last), s)
}
