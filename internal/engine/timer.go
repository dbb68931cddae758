package engine

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxTimerLoads is the number of due timers of a partition that may wait for loads. Later timers stay scheduled.
const maxTimerLoads = 1000

func duration(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

func isDelayed(v *rkcyv1.Visit) bool { return v.GetTxn().GetNotBeforeMs() != 0 }

// delay suspends the first visit of a transaction until its start time.
func (x *executor) delay(p *partition, v *rkcyv1.Visit) {
	env, startMs := x.env, v.GetTxn().GetNotBeforeMs()
	switch {
	case p.cancels.applies(v, env.nowMs): // check now, because the cancel request may expire before the start time
		x.reject(p, v, errCancelled(v))
	case p.timers.Bytes() > env.cfg.waitingBytes && v.GetAttempt() == 1:
		env.stats.Shed++
		err := txn.Errorf(errcode.ResourceExhausted,
			"more than %d MiB of transactions are waiting for their start time, which is the limit of a partition; try again later", env.cfg.waitingBytes>>20)
		if startMs > env.nowMs {
			x.reject(p, v, err)
		} else { // the transaction is already due, and waits only because of the backlog after an outage
			x.failTransient(p, v, err)
		}
	default:
		x.out.suspend(p, &timers.Timer{Visit: v, DueMs: max(startMs, v.GetTxn().GetSubmitTimeMs())})
	}
}

// fireTimers resumes the visits that are due, until the batch is full. After a takeover it does
// nothing until the backlog has been processed, because a record in the backlog may cancel a
// timer's transaction.
func (x *executor) fireTimers(p *partition) {
	if p.hasBacklog() {
		return
	}
	for t := p.timers.Next(); t != nil && t.DueMs <= x.env.nowMs && p.loads.timers < maxTimerLoads && x.out.canStart(); t = p.timers.Next() {
		if !x.needsLoad(p, t) {
			x.resume(p, t)
			continue
		}
		f := x.loader.request(p, t.Key)
		p.timers.Unschedule(t) // until the fetch ends
		f.timers = append(f.timers, t)
		p.loads.timers++
	}
}

func (x *executor) needsLoad(p *partition, t *timers.Timer) bool {
	switch {
	case t.Visit.GetCheckIdempotency(), t.Err == nil && (!protocol.UsesInstance(t.Visit) || !x.isAt(p, t.Visit)):
		return false
	case p.loads.awaitedFetch(t.Key) != nil:
		return true
	}
	return (t.Err != nil || !p.hasTarget(t.Visit)) && x.loader.isUntried(p, t.Key)
}

// resume continues the visit of a timer that is due.
func (x *executor) resume(p *partition, t *timers.Timer) {
	x.out.origin = t.Origin
	x.out.origin.Follow(t.Visit)
	if t.Call != nil && t.Err == nil {
		x.calls.retry(p, t)
		return
	}
	if t.Awaits() {
		if untilMs := protocol.Unit(t.Visit).GetWait().GetUntilMs(); untilMs > x.env.nowMs && isUnchanged(p, t) {
			p.timers.Schedule(t, untilMs)
			return
		}
	}
	p.timers.Remove(t)
	switch {
	case t.Err != nil:
		x.rejectInvalid(p, t.Visit, t.Err)
	case t.Visit.GetCheckIdempotency(): // resend the visit, so that it follows the outcomes that are in the log
		x.out.sendVisit(p.tp.Topic, p.tp.Partition, t.Key, t.Visit)
	default:
		x.restart(p, t.Visit)
	}
}

// restart admits the visit of a timer, or forwards it if its instance is in another partition. That is the case
// if the command of a saga was rejected at an index or a constraint.
func (x *executor) restart(p *partition, v *rkcyv1.Visit) {
	if v.GetSaga() != nil && !protocol.Undoing(v) && protocol.IsAccepted(v) { // the wait does not count against its timeout
		startAt(v, x.env.nowMs)
	}
	if x.isAt(p, v) {
		x.admit(p, v)
		return
	}
	p.touched = true
	x.forward(p, v)
}

// isAt reports whether a visit can run in p, because it uses no instance or its instance belongs to p.
func (x *executor) isAt(p *partition, v *rkcyv1.Visit) bool {
	return !protocol.UsesInstance(v) || x.env.ownerOf(protocol.Instance(v)) == p
}
