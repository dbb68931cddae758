package engine

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file has the calls of a direct run. Most of them run a handler that replaces the value of an instance. CallPlain
// does just that, and at the first sign of anything else, call.go continues from the same point.

// Call implements txnfunc.Host.
func (d *directRun) Call(s *rkcyv1.Step) error {
	if d.watch == 0 { // see run.Call
		return txnfunc.ErrSuspended
	}
	d.unwatch()
	err := d.record(s)
	next := len(d.v.Steps)
	if err == nil {
		err = d.try(s, nil)
	}
	return d.endCall(s, next, err)
}

// CallPlain implements txnfunc.DirectHost.
func (d *directRun) CallPlain(s *rkcyv1.Step, payload wire.Message) error {
	d.x.runner.gauge.End(d.watch)
	d.result, s.Result = s.Result, nil
	d.visit.Steps = append(d.visit.Steps, s)
	d.callBytes += txnstate.PlainStepSize(s)
	if s.Access != rkcyv1.Access_ACCESS_WRITE || !d.handles || d.callBytes > d.maxCallBytes {
		return d.callSlowly(s, payload)
	}
	if d.mayBeLate() {
		if err := d.checkTime(s); err != nil {
			return d.endCall(s, 0, err)
		}
	}
	e, hash := d.lookUp(s.Concern, s.Key)
	if e == nil {
		var err *txn.Error
		if e, err = d.newEntry(s, hash); err != nil {
			return d.endCall(s, 0, err)
		}
	}
	if e.blocked {
		return d.callSlowly(s, payload)
	}
	runner := d.x.runner
	c := runner.slotOf(e.part.concern, s.Command)
	if !c.is(e.part.concern, s.Command) {
		if c, _ = runner.commandOf(e.part.concern, s.Command); c == nil {
			return d.callSlowly(s, payload)
		}
	}
	if c.handler == nil || !e.write && !d.prepareCall(e, c, s) || e.Current.Version == 0 {
		return d.callSlowly(s, payload)
	}

	before, call := len(e.Current.Value), &runner.call
	call.Step, call.Payload, call.Instance, call.Schedule, runner.pager.of = s, payload, &e.Copy, e.part.site, e
	d.tried++
	e.executed = true
	if !e.isKept() { // it is worth keeping decoded only for a second call
		e.Hot = d.expectsRepeats && e.Change == nil && before <= maxHotBytes
	}
	d.observed = !runner.muted && runner.started(d.v)

	d.handling = runner.gauge.Begin(d.v, s)
	result, abort := c.handler.Handle(call, &runner.effect)
	code := d.handling
	d.handling = 0
	runner.gauge.End(code)

	if result == nil {
		d.outstanding++
		next := len(d.v.Steps)
		return d.endCall(s, next, d.applyEffect(e, c, s, abort, d.observed))
	}
	s.Result, d.result.Value, d.result.Version = d.result, result, e.Current.Version
	d.callBytes += len(result)
	if d.observed {
		runner.reportCommand(e.part, c, d.v, s, nil)
	}
	grown := len(e.Current.Value) - before
	switch {
	case e.change == e.Change:
		d.hasRepeated = true
	case e.change == nil && e.Change.Before == nil: // this is countChange for a change that has only a value
		e.change, e.Change.Key = e.Change, e.key
		grown += before + len(e.key) + lockOverhead
		d.writes++
	default:
		e.change, grown = e.Change, 0
		if err := d.countChange(e); err != nil {
			return d.endCall(s, 0, txnstate.StepError(err, s))
		}
	}
	e.changeBytes += grown
	d.changeBytes += grown
	d.watch = runner.gauge.Begin(d.v, d.unit)
	return nil
}

// callSlowly continues CallPlain for a call that has not reached the model.
func (d *directRun) callSlowly(s *rkcyv1.Step, payload wire.Message) error {
	d.outstanding++
	next := len(d.visit.Steps)
	err := d.grow(0)
	if err == nil {
		err = d.try(s, payload)
	}
	return d.endCall(s, next, err)
}

// endCall runs the steps that the call s has added, from the index next on, unless it has failed with err. It returns the
// result for txnfunc.Host.Call.
func (d *directRun) endCall(s *rkcyv1.Step, next int, err *txn.Error) error {
	if err == nil && d.outstanding > 0 && s.Result != nil {
		err = d.runFrom(next)
	}
	d.watch = d.x.runner.gauge.Begin(d.v, d.unit)
	switch {
	case err != nil:
		return err
	case d.outstanding > 0: // the run is going to give up, so the rest of the function would be wasted
		return txnfunc.ErrSuspended
	}
	return nil
}

// endInterrupted handles a panic in CallPlain. If it comes from a handler, the run gives up, and the general path repeats and
// reports it. That is cheaper than being ready to recover in every call.
func (d *directRun) endInterrupted(out *txnfunc.Outcome) {
	code := d.handling
	switch {
	case code == 0 && out.Panic != nil:
		panic(out.Panic)
	case code == 0:
		panic(fmt.Sprintf("engine: function %s has recovered from a panic of the engine", d.unit.Function))
	}
	d.handling, d.watch = 0, 0
	d.x.runner.gauge.End(code)
	if d.observed {
		s := d.x.runner.call.Step
		e := d.find(s)
		d.x.runner.reportCommand(e.part, d.x.runner.slotOf(e.part.concern, s.Command), d.v, s, nil)
	}
	*out, d.blockedBy = txnfunc.Outcome{State: txnfunc.Suspended}, PathUnusual
}
