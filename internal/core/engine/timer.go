package engine

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxTimerLoads is the number of due timers of a partition that may wait for loads. Later timers stay scheduled.
const maxTimerLoads = 1000

// timerSlice is the time after which a Tick fires no more timers, so that requests are served in between.
const timerSlice = 10 * time.Millisecond

// timerLimit returns the limit in bytes of each timers.Room of a partition.
func (env *environment) timerLimit(p *partition) int64 { return env.cfg.timerBytes * env.shares(p) }

// timerBytes returns the memory of the timers in all rooms of p.
func (p *partition) timerBytes() int64 {
	return p.timers.Bytes(timers.Requested) + p.timers.Bytes(timers.Scheduled)
}

// isDelayed reports whether v has a start time, as a scheduled call and the retry of accepted work do. A client cannot
// set one.
func isDelayed(v *rkcyv1.Visit) bool { return v.GetTxn().GetNotBeforeMs() != 0 }

// delay suspends the first visit of a transaction until its start time.
func (x *executor) delay(p *partition, v *rkcyv1.Visit) {
	if p.site.Cancelled(v) { // check now, because the cancel request may expire before the start time
		x.reject(p, v, txnstate.ErrCancelled(v))
		return
	}
	// No limit applies, because only retries and scheduled work have a start time, and they have been promised to run.
	// The due time must not be 0, or the timer would be restored as a lock waiter.
	x.out.suspend(p, &timers.Timer{Visit: v, DueMs: max(v.GetTxn().GetNotBeforeMs(), v.GetTxn().GetSubmitTimeMs())})
}

const (
	// An end user's timers in one room of all partitions may take Config.timerBytes/userTimerShare.
	userTimerShare = 8
	// A few accounts could fill a room that way. Once it is half full, a user therefore gets only a crowdedTimerShare of
	// what is free, but at least smallTimerBytes. Fifty accounts then still leave room for the sagas of others.
	crowdedTimerShare = 16
	smallTimerBytes   = 16 << 10
)

// exceedsTimerShare reports whether the new saga of v belongs to an end user who has too many timers in this engine. limit
// is that of its room in p. A saga can wait for days, so a budget that refills does not keep users from filling a room.
func (env *environment) exceedsTimerShare(p *partition, v *rkcyv1.Visit, limit int64) bool {
	if !v.GetTxn().GetEndUser() {
		return false
	}
	room, user := timers.RoomOf(v), txnstate.ShareOf(v.GetTxn())
	var has int64
	for _, other := range env.sorted {
		has += other.timers.UserBytes(room, user)
	}
	if has > env.cfg.timerBytes/userTimerShare {
		return true
	}
	free := limit - p.site.MaxTimerBytes(room) // the saga may wait in any partition
	return free < limit/2 && has+timers.SizeOf(v) > max(free/crowdedTimerShare, smallTimerBytes)
}

// refusesSaga reports whether v is the request of an end user for a saga that exceeds its share.
func (env *environment) refusesSaga(p *partition, v *rkcyv1.Visit) bool {
	// Only a saga that has not begun is refused. One that has would have to be undone.
	return txnstate.Unit(v) == nil && !isOwed(v) && env.exceedsTimerShare(p, v, env.timerLimit(p))
}

// shedSaga sheds a saga for which refusesSaga is true.
func (x *executor) shedSaga(p *partition, v *rkcyv1.Visit) {
	if txnstate.IsAccepted(v) { // it is only postponed, so the edge has to stop the supply
		x.throttle(v, x.env.nowMs)
	}
	// The cause is not Shed, because one user who exceeds a limit must not make status report that the processor is full.
	x.fail(p, v, driver.Transient, txn.Errorf(errcode.ResourceExhausted,
		"the caller's sagas would exceed an end user's share of the memory for waiting sagas, which is at most %d KiB; "+
			"try again when some have ended", x.env.cfg.timerBytes/userTimerShare>>10))
}

// fireTimers resumes the visits that are due, until the batch is full or timerSlice has passed. The partitions alternate,
// so that the timers of one cannot starve the others.
func (x *executor) fireTimers(parts ...*partition) {
	clock := x.env.cfg.Watchdog
	var until time.Time
	for len(parts) > 0 {
		var busy []*partition
		for _, p := range parts {
			t := x.dueTimer(p)
			if t == nil {
				continue
			}
			if clock != nil && until.IsZero() { // the clock is read only once a timer is due, because most ticks have none
				until = clock.Now().Add(timerSlice)
			}
			x.fire(p, t)
			busy = append(busy, p)
		}
		if !until.IsZero() && clock.Now().After(until) {
			return
		}
		parts = busy
	}
}

// dueTimer returns the timer of p that can fire now, or nil.
func (x *executor) dueTimer(p *partition) *timers.Timer {
	t := p.timers.Next()
	if t == nil || t.DueMs > x.env.nowMs {
		return nil
	}
	// After a takeover, a record in the backlog may cancel the timer's transaction.
	if p.hasBacklog() || p.loads.timers >= maxTimerLoads || !x.out.canStart() {
		return nil
	}
	return t
}

// fire resumes a timer that is due, or makes it wait for the database.
func (x *executor) fire(p *partition, t *timers.Timer) {
	// An earlier call of its instance may be only in the database. The holder waits until a page or the filter rules
	// that out.
	if p.timers.MayOvertake(t) && !x.env.cfg.disabled.Has(failpoint.CallOrder) {
		p.timers.Block(t)
		return
	}
	p.timers.Unpack(t)
	// The timer waits in place. As a load waiter, it could be shed, and later timers could overtake it.
	if x.loader.timerNeedsLoad(p, t) {
		f := x.loader.request(p, t.Key)
		p.timers.Unschedule(t) // until the fetch ends
		f.timers = append(f.timers, t)
		p.loads.timers++
		return
	}
	x.resume(p, t)
	if t.Started() { // the next call of its instance waits for this one, and should not need another batch
		x.drain()
	}
}

func (l *loader) timerNeedsLoad(p *partition, t *timers.Timer) bool {
	if t.Visit.GetCheckIdempotency() { // its key names no instance
		return false
	}
	valid := t.Err == nil
	if valid && (!txnstate.UsesInstance(t.Visit) || !l.env.isAt(p, t.Visit)) { // it runs no command in this partition
		return false
	}
	if p.loads.awaitedFetch(t.Key) != nil { // even if the instance is in memory, the timer must not overtake those who wait
		return true
	}
	// The target of an invalid visit cannot be trusted, so only the timer's key is used.
	return (!valid || !p.hasTarget(t.Visit, txnstate.KindOf(t.Visit))) && l.isUntried(p, t.Key)
}

// resume continues the visit of a timer that is due.
func (x *executor) resume(p *partition, t *timers.Timer) {
	x.out.origin = t.Origin
	x.out.origin.Follow(t.Visit)
	switch {
	case t.Err != nil && t.IsHolder(): // the call can never claim its name, and would block the later calls of its instance
		x.out.dropCall(p, t)
		x.rejectInvalid(p, t.Visit, t.Err)
	case t.Err != nil:
		p.timers.Remove(t)
		x.rejectInvalid(p, t.Visit, t.Err)
	case t.Visit.GetCheckIdempotency(): // resend the visit, so that it follows the outcomes that are in the log
		p.timers.Remove(t)
		x.out.sendVisit(p.tp.Topic, p.tp.Partition, t.Key, t.Visit)
	default:
		if postponed := x.postponeOverBudget(p, t); !postponed {
			x.follow(p, x.env.cfg.driverOf(t.Visit).Due(p.site, t))
		}
	}
}

// retryStuck handles an operator's request to resume or abandon a transaction that is stuck.
func (x *executor) retryStuck(p *partition, r *rkcyv1.Retry) {
	for _, t := range p.timers.Of(txn.ID(r.GetTxnId())) {
		if !t.Stuck { // the request goes to every partition, and may be repeated
			continue
		}
		x.follow(p, x.env.cfg.Sequencer.Retry(p.site, t, r))
		if !t.Stuck { // it is due now, and need not wait for the next Tick
			x.fireTimers(p)
		}
	}
}

// isAt reports whether a visit can run in p, because it uses no instance or its instance belongs to p.
func (env *environment) isAt(p *partition, v *rkcyv1.Visit) bool {
	return !txnstate.UsesInstance(v) || env.ownerOf(txnstate.Instance(v)) == p
}
