package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// follow carries out a driver's answer for a visit to p.
func (x *executor) follow(p *partition, next driver.Next) {
	switch v := next.Visit; next.Do {
	case driver.Wait:
	case driver.Run:
		x.runUnit(p, v, txnstate.Unit(v))
	case driver.Replay:
		x.replay(p, v)
	case driver.Admit:
		if x.env.isAt(p, v) { // otherwise the unit has failed at one of its added steps, in another partition
			x.admit(p, v)
			return
		}
		p.touched = true
		x.forward(p, v)
	case driver.RollBack:
		x.env.stats.Undone++
		fallthrough
	case driver.Forward:
		p.touched = true
		x.forward(p, v)
	case driver.Fail:
		x.fail(p, v, next.Cause, next.Err)
	case driver.Quarantine:
		x.deadLetterPoison(p, p.crashHistory.find(v), v)
	case driver.End:
		x.end(p, v, next.Response)
	case driver.Abort:
		x.abort(p, v, next.Response)
	case driver.Explain:
		x.endExplained(p, v, nil)
	case driver.Report:
		x.env.stats.Stuck++
		x.respond(p, v, next.Response)
	}
}

// replay runs the function that chooses the next units of a transaction.
func (x *executor) replay(p *partition, v *rkcyv1.Visit) {
	mayRun := x.beginAttempt(p, v)
	if !mayRun { // it is held until its attempt is on record, or was dead-lettered
		return
	}
	function := x.sagas.take(v)
	if !txnstate.HasEffects(v) { // until then, the function has no results to replay
		x.env.setTime(v) // at the first run, the driver records this time for the replays
	} else if !function.IsSuspended() {
		x.env.stats.Replays++
	}
	d, call := x.env.cfg.Sequencer, v.GetTxn().GetCall()
	observed := x.runner.functionStarted(v)
	out := x.sagas.run(v, function)
	x.runner.functionFinished(observed, p, v, call, &out)
	x.crashes.endAttempt(true) // a replay depends on neither the cache nor locks
	switch out.State {
	case txnfunc.Diverged:
		x.env.stats.Mismatches++
		x.fail(p, v, driver.Diverged, out.Err)
	case txnfunc.Panicked:
		x.rejectPanicked(p, v, call, &out)
	case txnfunc.Invalid: // for example, this program lacks the function
		x.rejectUnlessOutdated(p, v, out.Err)
	default:
		x.follow(p, d.Replayed(p.site, v, out))
	}
}

// partitionOf returns the partition in which a visit waits for the call c, or nil if none does any more.
func (env *environment) partitionOf(c *driver.Call) *partition {
	// During the call, the partition may have been given up, or taken over again with new timers.
	if p := env.partitions[c.Partition]; p != nil && c.Timer.Calling && p.timers.Contains(c.Timer) {
		return p
	}
	return nil
}

// finishCall handles the result of a call. It ignores the result if the visit is no longer waiting.
func (x *executor) finishCall(r *driver.CallResult) {
	p, t := x.env.partitionOf(r.Call), r.Call.Timer
	if p == nil { // the partition's next owner makes the call again
		return
	}
	// The result cannot be asked for again, so it waits in memory. If a crash loses it, the next owner repeats the call.
	if x.out.mustPause() || x.env.halted {
		x.results = append(x.results, r)
		return
	}
	t.Calling, t.Returned = false, true
	x.crashes.clear(p, t.Visit) // the call has returned, so it has not crashed the process
	if r.Stack != "" {
		x.env.stats.Panics++
	} else if r.Err == nil {
		x.env.stats.Visits++
	}
	x.out.origin = t.Origin
	x.out.origin.Follow(t.Visit)
	cost := x.beginCharge(t.Visit) // the saga may be replayed at once
	x.follow(p, x.env.cfg.Sequencer.Returned(p.site, r))
	x.endCharge(cost)
	x.drain()
}
