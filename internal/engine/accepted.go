package engine

import (
	"container/heap"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Accepted work has no caller who would retry it. So the engine retries it, with timers, for as long
// as an outage lasts. Its deadline limits one attempt.

// The pause before a retry grows by retryPause each time, up to retryPauseMax. Both are in ms.
const (
	retryPause    = 1000
	retryPauseMax = 30_000
)

// isAccepted reports whether a transaction was submitted without waiting, redriven, or delayed.
func isAccepted(v *rkcyv1.Visit) bool { return v.GetTxn().GetAccepted() || isDelayed(v) }

// isRetry reports whether a timer is the pause before a retry of accepted work.
func (w *parked) isRetry() bool {
	v := w.visit
	return isAccepted(v) && w.calling == nil && !protocol.Undoing(v) && (v.GetAttempt() > 1 || v.GetTries() > 0)
}

// retryTime returns when the nth retry is due, Unix time in ms.
func (e *Engine) retryTime(n uint32) int64 { return e.nowMs + min(retryPause*int64(n), retryPauseMax) }

// refuseForNow rejects a visit for a reason that may pass: the database is down, memory is full, or
// time is up. Accepted work is retried instead. It releases its locks and starts again, or repeats
// the visit if earlier ones have had effects.
func (e *Engine) refuseForNow(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	if !isAccepted(v) || protocol.Undoing(v) || !protocol.MayRunAgain(err.ToProto()) {
		e.refuse(p, v, err)
		return
	}
	p.touched = true
	if hasEffects(v) {
		due := e.retryTime(v.GetTries() + 1)
		again := startingAt(v, due)
		again.Tries++
		e.wait(p, withTimeToRun(again), due, false)
		return
	}
	t := protocol.Die(v)
	e.settle(v, t)
	e.forward(withTimeToRun(startingAt(t.Restart, e.retryTime(v.GetAttempt()))))
}

// startingAt returns a copy of a visit whose attempt starts at another Unix time in ms. The deadline
// moves with it; the time that handlers see does not.
func startingAt(v *rkcyv1.Visit, ms int64) *rkcyv1.Visit {
	v = proto.CloneOf(v)
	t := v.GetTxn()
	earliest := max(t.GetSubmitTimeMs(), t.GetEffectiveTimeMs())
	ms = max(ms, earliest)
	t.DeadlineMs += ms - max(t.GetNotBeforeMs(), earliest)
	t.NotBeforeMs = ms
	return v
}

// withTimeToRun extends a timeout that is so short that every attempt could fail. It modifies v.
func withTimeToRun(v *rkcyv1.Visit) *rkcyv1.Visit {
	v.Txn.DeadlineMs = max(v.GetTxn().GetDeadlineMs(), v.GetTxn().GetNotBeforeMs()+protocol.DefaultTimeout.Milliseconds())
	return v
}

// rejectClaim responds to a request whose idempotency key cannot be checked or stored. Accepted work
// is retried, or becomes a dead letter if that would not help.
func (e *Engine) rejectClaim(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	if isAccepted(v) {
		if protocol.MayRunAgain(err.ToProto()) {
			e.retryClaim(p, v)
			return
		}
		e.quarantine(e.current, err.Message)
	}
	e.answer(v, protocol.Reject(v, err).Response)
}

// retryClaim makes accepted work ask its coordinator again after a pause.
func (e *Engine) retryClaim(p *partition, v *rkcyv1.Visit) {
	if e.isCancelled(p, v) {
		e.answer(v, protocol.Reject(v, errCancelled(v)).Response)
		return
	}
	again := &rkcyv1.Visit{Txn: v.GetTxn(), Attempt: v.GetAttempt(), CheckIdempotency: true, Tries: v.GetTries() + 1}
	e.wait(p, again, e.retryTime(again.GetTries()), false)
}

// mayHaveExpired reports whether t has taken so long to reach its coordinator that the record of an
// earlier request, made within half of the idempotency window before t, could be gone.
// For keys with a timestamp, findEntry makes an exact check instead.
func (e *Engine) mayHaveExpired(t *rkcyv1.Transaction) bool {
	_, exact := idempotency.Timestamp(t.GetIdempotency().GetKey())
	return !exact && e.nowMs-t.GetSubmitTimeMs() > e.cfg.IdempotencyWindow().Milliseconds()/2
}

// postponeCall moves the next external call of accepted work to a later Unix time in ms. The time
// in between does not count against the limit for the call, since the other service is not at fault.
func (e *Engine) postponeCall(p *partition, w *parked, ms int64) {
	calling := proto.CloneOf(w.calling)
	calling.SinceMs += ms - w.dueMs
	w.calling, w.dueMs = calling, ms
	if w.at >= 0 {
		heap.Fix(&p.timers.due, w.at)
	} else {
		heap.Push(&p.timers.due, w)
	}
	p.recordTimed(w)
}
