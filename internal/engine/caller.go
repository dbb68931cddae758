package engine

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/model"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The pause after a failed call doubles from callPauseMs to maxCallPauseMs.
const (
	callPauseMs    = 200
	maxCallPauseMs = 30_000
)

// caller runs the visits whose step calls an external service. Such a visit is stored as a timer
// until a call succeeds or the step is abandoned, so that the next owner repeats the call after a
// takeover. The timer is unscheduled while a call is in progress.
type caller struct {
	env      *environment
	out      *output
	loader   *loader
	crashes  *crashTracker
	executor *executor

	// deferred holds the call results that arrived while the batch was full.
	deferred []*CallResult
}

// begin suspends a visit and requests its first call.
func (c *caller) begin(p *partition, v *rkcyv1.Visit) {
	limit := c.env.cfg.waitingBytes
	// Exempt a delayed transaction from the limit, because it was already counted against the limit
	// when it was submitted.
	admitted := isDelayed(v) && v.GetTxn().GetEffectiveTimeMs() > v.GetTxn().GetSubmitTimeMs()
	if p.timers.Bytes() > limit && canShed(v) && !admitted {
		c.executor.shed(p, v, timersFull, limit>>20)
		return
	}
	_, key := protocol.Instance(v)
	if err := c.loader.errOf(p, key); err != nil && !p.instances.Has(key) && !protocol.Undoing(v) {
		c.executor.failTransient(p, v, errNotLoaded(v, err))
		return
	}
	accept(v, c.env.nowMs)
	t := &timers.Timer{Visit: v, DueMs: c.env.nowMs, Call: &rkcyv1.CallState{SinceMs: c.env.nowMs}}
	c.out.suspend(p, t)
	c.try(p, t)
}

// retry resumes a visit whose backoff has ended, or that was inherited from a previous owner.
func (c *caller) retry(p *partition, t *timers.Timer) {
	nowMs := c.env.nowMs
	if nowMs-t.DueMs > retryPauseMs { // the timer is late, so the partition had no owner for a while
		postponeCall(p, t, nowMs)
	}
	switch {
	case p.cancels.applies(t.Visit, nowMs):
		c.reject(p, t, errCancelled(t.Visit), nil)
	case nowMs > callDeadline(p, t):
		c.reject(p, t, errCallGivenUp(p, t), nil)
	default:
		c.try(p, t)
	}
}

// try requests the external call. If the step cannot run, try ends it without a call.
func (c *caller) try(p *partition, t *timers.Timer) {
	v, s := t.Visit, protocol.Unit(t.Visit)
	command := p.external(v)
	if command == nil { // the visit was suspended by a program version in which the command was external
		c.reject(p, t, protocol.StepError(txn.Errorf(errcode.Unimplemented,
			"%s is no longer an external command in this version of the program, so its pending call cannot be made",
			s.GetCommand()), s), nil)
		return
	}
	instance := p.instances.Peek(t.Key)
	if instance == nil {
		err := errNotLoaded(v, c.loader.errOf(p, t.Key))
		if err.Code == errcode.Unavailable {
			postponeCall(p, t, c.env.retryTime(1))
			return
		}
		c.end(p, t)
		c.recordUncertain(t, nil)
		c.executor.sagas.failPersistent(p, v, err)
		return
	}
	switch call := command.Prepare(v, instance); { // before every call, because an earlier try may have failed before it got here
	case call.Unmet != nil && !mayHaveCalled(t):
		c.reject(p, t, protocol.StepError(call.Unmet, s), nil)
	case call.Refusal != nil:
		c.refuse(p, t, protocol.StepError(call.Refusal, s))
	default:
		c.request(p, t, command, instance, call)
	}
}

func (p *partition) model() *model.Concern { return p.concern.Model.(*model.Concern) } //nolint:forcetypeassert // sagas need this model

func (p *partition) external(v *rkcyv1.Visit) *model.Command { return p.model().External(v) }

// request adds a call to the batch, unless the crash tracker delays or dead-letters it.
func (c *caller) request(p *partition, t *timers.Timer, command *model.Command, instance *rkcyv1.Instance, call *model.ExternalCall) {
	v := t.Visit
	switch s, wait := c.crashes.beginCall(p, v); {
	case s != nil:
		c.end(p, t)
		c.recordUncertain(t, nil)
		c.executor.deadLetterSuspect(p, s, v)
		return
	case wait:
		p.timers.Schedule(t, c.env.nowMs+suspectCallPauseMs)
		return
	}
	p.timers.Unschedule(t)
	t.Calling, t.Version = true, instance.GetVersion()
	p.touched = true // force a commit, which confirms ownership before the call starts
	key, undoes := protocol.CallKey(v), ""
	if protocol.Undoing(v) {
		key, undoes = key+".undo", key
	}
	c.out.effects.calls = append(c.out.effects.calls, &Call{
		Partition: p.tp, Command: command, Headers: v.GetTxn().GetHeaders(), DeadlineMs: callDeadline(p, t),
		Context: concern.NewCall(p.model().Context(v, t.Key, c.env.configSet), key, undoes, int(t.Call.GetFailed())+1),
		part:    p, timer: t, call: call,
	})
}

// finish handles the result of a call. It ignores the result if the visit is no longer waiting.
func (c *caller) finish(r *CallResult) {
	p, t := r.Call.part, r.Call.timer
	if c.env.partitions[p.tp] != p || !p.timers.Contains(t) || !t.Calling {
		return
	}
	if c.out.mustPause() || c.env.halted {
		c.deferred = append(c.deferred, r)
		return
	}
	t.Calling, t.Returned = false, true
	c.crashes.clear(p, t.Visit)
	if r.Stack != "" {
		c.env.stats.Panics++
	}
	c.out.origin = t.Origin
	c.out.origin.Follow(t.Visit)
	result := &rkcyv1.StepResult{Value: r.value, Version: t.Version}
	switch {
	case r.Err != nil && isRejection(r.Err):
		c.refuse(p, t, protocol.StepError(r.Call.call.Conceal(t.Visit, r.Err), protocol.Unit(t.Visit)))
	case r.Err != nil && p.cancels.applies(t.Visit, c.env.nowMs):
		c.reject(p, t, errCancelled(t.Visit), result)
	case r.Err != nil:
		c.fail(p, t, protocol.StepError(r.Err, protocol.Unit(t.Visit)))
	default:
		c.succeed(p, t, result)
	}
	c.executor.drain()
}

// resumeDeferred handles deferred results until the batch is full.
func (c *caller) resumeDeferred() {
	for len(c.deferred) > 0 && c.out.canStart() {
		c.finish(shift(&c.deferred))
	}
}

// succeed ends the step with a result, and continues the saga.
func (c *caller) succeed(p *partition, t *timers.Timer, result *rkcyv1.StepResult) {
	if err := c.env.cfg.checkResult(t.Visit, result); err != nil {
		c.reject(p, t, err, result)
		return
	}
	c.end(p, t)
	c.env.stats.Visits++
	c.executor.sagas.endStep(p, t.Visit, result)
}

// refuse ends the step with a permanent error, which the saga's function may handle. The error proves nothing about
// an earlier call whose outcome is unknown. After such a call the step is undone first, or the saga halts if the step
// has no compensation.
func (c *caller) refuse(p *partition, t *timers.Timer, err *txn.Error) {
	s := protocol.Unit(t.Visit)
	uncertain := mayHaveCalled(t)
	if protocol.Undoing(t.Visit) || uncertain && s.GetCompensation() == "" && s.GetAccess() != rkcyv1.Access_ACCESS_READ {
		c.reject(p, t, err, nil)
		return
	}
	c.end(p, t)
	c.executor.sagas.endStep(p, t.Visit, &rkcyv1.StepResult{Error: err.ToProto(), Uncertain: uncertain})
}

// fail handles a call whose effect is unknown: it schedules a retry or abandons the step.
func (c *caller) fail(p *partition, t *timers.Timer, err *txn.Error) {
	t.Call = &rkcyv1.CallState{SinceMs: t.Call.GetSinceMs(), Failed: t.Call.GetFailed() + 1, Error: err.ToProto().GetMessage()}
	dueMs := c.env.nowMs + min(int64(callPauseMs)<<min(t.Call.GetFailed()-1, 16), maxCallPauseMs)
	if dueMs > callDeadline(p, t) {
		c.reject(p, t, errCallGivenUp(p, t), nil)
		return
	}
	p.timers.Schedule(t, dueMs)
	p.timers.Save(t)
}

// reject fails the saga. The step counts as completed if a call may have had an effect. result is the call's result,
// or nil if that is unknown.
func (c *caller) reject(p *partition, t *timers.Timer, err *txn.Error, result *rkcyv1.StepResult) {
	c.end(p, t)
	c.recordUncertain(t, result)
	c.executor.reject(p, t.Visit, err)
}

func (c *caller) end(p *partition, t *timers.Timer) {
	c.crashes.clear(p, t.Visit)
	p.timers.Remove(t)
}

// recordUncertain gives a step that is being rejected a result if one of its calls may have taken effect, so that
// the saga compensates that step too. The result's value is omitted if it would not fit in a record.
func (c *caller) recordUncertain(t *timers.Timer, result *rkcyv1.StepResult) {
	v := t.Visit
	if !mayHaveCalled(t) && result == nil || protocol.Undoing(v) {
		return
	}
	if c.env.cfg.checkResult(v, result) != nil {
		result = nil
	}
	protocol.SetResult(v, &rkcyv1.StepResult{Value: result.GetValue(), Version: t.Version, Uncertain: true})
}

// mayHaveCalled reports whether an earlier call of the step may have reached the service.
func mayHaveCalled(t *timers.Timer) bool {
	return t.Inherited || t.Call.GetFailed() > 0 || protocol.Unit(t.Visit).GetResult().GetUncertain()
}

// callDeadline returns the time after which no call of a step may begin, in Unix ms.
func callDeadline(p *partition, t *timers.Timer) int64 {
	if protocol.Undoing(t.Visit) {
		return never
	}
	within := txn.DefaultWithin
	if c := p.external(t.Visit); c != nil {
		within = c.External.Within
	}
	return t.Call.GetSinceMs() + within.Milliseconds()
}

// postponeCall reschedules the next call to dueMs (Unix ms). It extends the step's
// deadline by the same amount, because the external service did not cause the delay.
func postponeCall(p *partition, t *timers.Timer, dueMs int64) {
	t.Call = proto.CloneOf(t.Call)
	t.Call.SinceMs += dueMs - t.DueMs
	p.timers.Schedule(t, dueMs)
	p.timers.Save(t)
}

func errCallGivenUp(p *partition, t *timers.Timer) *txn.Error {
	s, last := protocol.Unit(t.Visit), "the processor that made the call stopped before it returned"
	if t.Call.GetFailed() > 0 {
		last = t.Call.GetError()
	}
	if t.Visit.GetTxn().GetEndUser() {
		last = "not shown to end users"
	}
	return protocol.StepError(txn.Errorf(errcode.Unavailable, "external command %s did not succeed within %v (%d failed calls); last error: %s", s.GetCommand(),
		time.Duration(callDeadline(p, t)-t.Call.GetSinceMs())*time.Millisecond, t.Call.GetFailed(), last), s)
}
