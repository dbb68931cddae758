package engine

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Budgets charges end users for the time of the worker. Like the Watchdog, it has a clock, and its answers are input
// to the engine. See docs/design/limits.md#budgets.
type Budgets interface {
	// BeginRun returns the current time and, if t should not run, the time for which its caller stays over budget.
	BeginRun(t *rkcyv1.Transaction) (now time.Time, wait time.Duration)
	// AdmitRerun returns the error with which to refuse the rerun of a live query, or nil.
	AdmitRerun(t *rkcyv1.Transaction) *txn.Error
	// BeginHold is called when the rerun of a live query takes its first locks. end charges for the time since then.
	BeginHold(t *rkcyv1.Transaction) (end func())
	// Now returns the current time.
	Now() time.Time
	// EndRun charges the caller for the time since began, and for the bytes that t has added to the batch. Of those,
	// logged go to the journal.
	EndRun(t *rkcyv1.Transaction, began time.Time, bytes, logged int)
}

// charge measures the work for one visit or call result of an end user. Charges do not nest, because the visits that
// follow from that work are queued.
type charge struct {
	// txn is nil if the work is free.
	txn   *rkcyv1.Transaction
	began time.Time
	// batchBytes and unrecordedBytes are the sizes that the batch and its unrecorded replies had then.
	batchBytes, unrecordedBytes int
	// throttleTime is the time for which the caller stays over budget.
	throttleTime time.Duration
}

func (x *executor) beginCharge(v *rkcyv1.Visit) charge {
	budgets, t := x.env.cfg.Budgets, v.GetTxn()
	// Staff and services have no budget, but their reruns count toward the share of live queries.
	if budgets == nil || !t.GetEndUser() && !txnstate.IsRerun(t) {
		return charge{}
	}
	began, wait := budgets.BeginRun(t)
	return charge{txn: t, began: began, batchBytes: x.out.bytes, unrecordedBytes: x.out.unrecordedBytes, throttleTime: wait}
}

func (x *executor) endCharge(c charge) {
	if c.txn == nil {
		return
	}
	bytes, unrecorded := x.out.bytes-c.batchBytes, x.out.unrecordedBytes-c.unrecordedBytes
	x.env.cfg.Budgets.EndRun(c.txn, c.began, bytes, bytes-unrecorded)
}

// checkRerun returns an error if v is the rerun of a live query, and has to yield to requests. A run that has made calls may
// finish, or the work on them would be wasted.
func (x *executor) checkRerun(v *rkcyv1.Visit) *txn.Error {
	if !txnstate.IsRerun(v.GetTxn()) || len(v.GetSteps()) > 0 || x.env.cfg.Budgets == nil {
		return nil
	}
	return x.env.cfg.Budgets.AdmitRerun(v.GetTxn())
}

// runTimed is like runWatched, between beginWork and endWork.
func (x *executor) runTimed(r *run) txnfunc.Outcome {
	began := x.beginWork(r.v)
	out := r.runWatched()
	x.endWork(r.v, began)
	return out
}

// beginWork and endWork surround a run. If that belongs to a live query, its response then tells the edge how expensive
// the query is.
func (x *executor) beginWork(v *rkcyv1.Visit) (began time.Time) {
	if budgets := x.env.cfg.Budgets; budgets != nil && txnstate.IsLive(v.Txn) {
		return budgets.Now()
	}
	return began
}

func (x *executor) endWork(v *rkcyv1.Visit, began time.Time) {
	if budgets := x.env.cfg.Budgets; budgets != nil && txnstate.IsLive(v.Txn) {
		txnstate.TrackerOf(v).Worked(budgets.Now().Sub(began))
	}
}

// hold identifies an attempt that has locks in a partition.
type hold struct {
	id      txn.ID
	attempt uint32
}

// beginHold starts to charge for the locks that v is about to take in p, if it is the rerun of a live query. They cost the
// worker no time, but writers wait for them, usually for several commits. The first locks are held the longest, so the
// later ones are not charged.
func (x *executor) beginHold(p *partition, v *rkcyv1.Visit) {
	if !x.chargesHold(v) {
		return
	}
	if p.holds == nil {
		p.holds = map[hold]func(){}
	}
	p.holds[hold{txn.ID(v.GetTxn().GetId()), v.GetAttempt()}] = x.env.cfg.Budgets.BeginHold(v.GetTxn())
}

// chargesHold reports whether v is the rerun of a live query, and has no locks yet.
func (x *executor) chargesHold(v *rkcyv1.Visit) bool {
	return x.env.cfg.Budgets != nil && txnstate.IsRerun(v.GetTxn()) && len(v.GetParticipants()) == 0
}

// endHold charges for the locks that a marker releases in p, if beginHold has noted them.
func (p *partition) endHold(m *rkcyv1.Marker) {
	h := hold{txn.ID(m.GetTxnId()), m.GetAttempt()}
	if end := p.holds[h]; end != nil {
		delete(p.holds, h)
		end()
	}
}

// chargeRetry charges for a transient failure of v. Accepted work is then written again for its next try, as a timer
// and as a Pending record.
func (x *executor) chargeRetry(v *rkcyv1.Visit) {
	if txnstate.IsAccepted(v) && !isOwed(v) {
		cost := x.beginCharge(v)
		cost.batchBytes -= 2 * txnstate.StepSize(v.GetTxn().GetCall())
		x.endCharge(cost)
	}
}

// postponeOverBudget moves a timer that is due to a later time if its visit would only be refused, and reports whether
// it has. A refusal would write the whole request again. The new time is not saved either: a successor checks anew.
func (x *executor) postponeOverBudget(p *partition, t *timers.Timer) bool {
	if t.Call != nil || isOwed(t.Visit) {
		return false
	}
	wait := x.beginCharge(t.Visit).throttleTime
	if wait <= 0 {
		return false
	}
	untilMs := x.env.nowMs + quantity.CeilMs(wait)
	x.throttle(t.Visit, untilMs)
	p.timers.Schedule(t, driver.RetryTime(untilMs, t.Visit.GetAttempt()))
	return true
}

// isOwed reports whether v must run regardless of its caller's limits: it is a scheduled call, which has no submitter,
// or a saga that has begun. Otherwise a user could keep a hold from expiring by staying over budget.
func isOwed(v *rkcyv1.Visit) bool { return v.GetTxn().GetReplyTo() == nil || txnstate.HasEffects(v) }

// throttle asks the edge of v, which is about to fail or be postponed, to reject that end user's requests until a Unix
// time. It uses a separate reply, because nobody there may be waiting for the transaction.
func (x *executor) throttle(v *rkcyv1.Visit, untilMs int64) {
	t := v.GetTxn()
	throttle := &rkcyv1.Throttle{Caller: t.GetCaller(), CallerName: t.GetCallerName(), CallerTenant: t.GetCallerTenant(), UntilMs: untilMs}
	if txnstate.IsAccepted(v) {
		// The edge must accept no more until this one has had its next try, or the backlog would grow without limit.
		throttle.UntilMs = driver.RetryTime(throttle.GetUntilMs(), v.GetAttempt())
	}
	x.out.reply(t.GetReplyTo(), &rkcyv1.Response{TxnId: make([]byte, len(txn.ID{})), Throttle: throttle}, nil)
}
