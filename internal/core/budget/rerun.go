package budget

import (
	"strconv"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Other people's writes cause the reruns of a live query. They must therefore neither delay those writes, nor get the
// subscriber's own requests refused. See docs/design/live-queries.md#reruns-yield-to-requests.

const (
	// rerunPercent is the part of a worker's time that all reruns together may take.
	rerunPercent = 20
	// smallPercent is the part that small reruns get even while others have overdrawn the share. Those then get less.
	smallPercent = 10
	// SmallRun is the cost up to which a run is small. Reading a few dozen cached instances is.
	SmallRun = time.Millisecond
	// rerunWindow is the time for which reruns can save up their share.
	rerunWindow = 500 * time.Millisecond
	// rerunPrice is added to the time of each visit, for the work outside the function: its messages, its commit, and its
	// event at an edge, which often shares the cores. The fault scenario live-load measures the effect on writes.
	rerunPrice = 300 * time.Microsecond
	// maxHold limits the charge for the locks of one rerun. A longer wait is due to an outage, which must not make all
	// live queries late afterward.
	maxHold = 200 * time.Millisecond
	// minRerunPause is the least time for which a user's reruns pause. Each pause begins with some refusals.
	minRerunPause = time.Second
)

// Worker implements engine.Budgets for one worker. Budgets belong to the processor, but each worker has its own share for
// reruns, so more workers can run more of them. It is not safe for concurrent use.
type Worker struct {
	*Ledger
	// rerunsFullAt is like balance.fullAt for the share, and smallFullAt for its part for small reruns.
	rerunsFullAt, smallFullAt time.Duration
	// heldUntil is the time, since Ledger.start, up to which the share has been charged for locks.
	heldUntil time.Duration
	// round orders the callers of large reruns.
	round round
}

// Now implements engine.Budgets.
func (*Worker) Now() time.Time { return time.Now() }

func isSmall(t *rkcyv1.Transaction) bool { return t.GetLive() == rkcyv1.LiveRun_LIVE_RUN_SMALL }

// AdmitRerun implements engine.Budgets. If the caller has spent half of its budget, the error is Exhausted.
func (w *Worker) AdmitRerun(t *rkcyv1.Transaction) *txn.Error {
	if t.GetEndUser() {
		if wait := w.accountOf(t).PauseTime(); wait > 0 {
			return Exhausted(max(wait, minRerunPause))
		}
	}
	now := time.Since(w.start)
	if isSmall(t) {
		return refuseAbove(min(w.rerunsFullAt, w.smallFullAt)-now, rerunWindow)
	}
	var caller uint64 // all staff are one
	if t.GetEndUser() {
		caller = w.accountOf(t).key
	}
	allowed := rerunWindow
	if w.round.hasServed(caller, now) { // it gets only the time that the others leave unused
		allowed = rerunWindow / 4
	}
	if err := refuseAbove(w.rerunsFullAt-now, allowed); err != nil {
		w.round.refuse(caller, now+RerunWaitOf(err)+rerunWindow/2)
		return err
	}
	w.round.serve(caller)
	return nil
}

// refuseAbove returns the refusal of a rerun if the share needs more than the allowed time to refill.
func refuseAbove(untilFull, allowed time.Duration) *txn.Error {
	if untilFull <= allowed {
		return nil
	}
	// If reruns came back as soon as there was room for one, most of them would be refused again.
	waitMs := quantity.CeilMs(untilFull - allowed/2)
	return txn.Errorf(errcode.ResourceExhausted, "live queries have used up their share of the server").
		With("kind", "reruns").With(errdetail.RetryAfter, strconv.FormatInt(waitMs, 10))
}

// RerunWaitOf returns the time to wait if e says that reruns have used up their share, and otherwise 0.
func RerunWaitOf(e *txn.Error) time.Duration { return waitOf(e, "reruns") }

// EndRun implements engine.Budgets. A visit of a rerun is charged to the share of all reruns, and to its caller.
func (w *Worker) EndRun(t *rkcyv1.Transaction, began time.Time, bytes, logged int) {
	if !txnstate.IsRerun(t) {
		w.Ledger.EndRun(t, began, bytes, logged)
		return
	}
	cost := time.Since(began) + Bytes(bytes)
	if t.GetEndUser() {
		w.accountOf(t).ChargeRerun(cost + Logged(logged))
	}
	w.chargeShare(cost + rerunPrice)
	if isSmall(t) {
		// A caller can make a small query expensive for one run. That must not hold up the small queries of others.
		w.chargeSmall(min(cost, SmallRun) + rerunPrice)
	}
}

// BeginHold implements engine.Budgets. The time for which a rerun holds locks is charged like the time for which it runs.
func (w *Worker) BeginHold(t *rkcyv1.Transaction) (end func()) {
	began, small := time.Since(w.start), isSmall(t)
	var a Account
	if t.GetEndUser() {
		a = w.accountOf(t)
	}
	return func() {
		now := time.Since(w.start)
		a.ChargeRerun(min(now-began, maxHold))
		// A writer waits no longer for ten shared locks than for one, so the share pays for each moment only once.
		held := min(now-max(began, w.heldUntil), maxHold)
		w.heldUntil = now
		w.chargeShare(held)
		if small {
			w.chargeSmall(held)
		}
	}
}

// chargeShare and chargeSmall limit the debt, because each also counts the reruns that only the other has admitted.
func (w *Worker) chargeShare(cost time.Duration) {
	now := time.Since(w.start)
	w.rerunsFullAt = min(max(w.rerunsFullAt, now)+cost*100/rerunPercent, now+window)
}

func (w *Worker) chargeSmall(cost time.Duration) {
	now := time.Since(w.start)
	debt := cost * 100 / smallPercent
	// The limit forgives only earlier debt. Otherwise small reruns could hold locks for most of the time if commits are slow.
	limit := max(w.smallFullAt, now+rerunWindow+debt)
	w.smallFullAt = min(max(w.smallFullAt, now)+debt, limit)
}

// ChargeRerun is like Charge, but leaves a quarter of the budget for requests. Several reruns can have been admitted
// together.
func (a Account) ChargeRerun(cost time.Duration) { a.charge(cost, max(window*3/4-a.charge(0, 0), 0)) }

// PauseTime returns the time until half of the budget is left, or 0.
func (a Account) PauseTime() time.Duration { return max(a.charge(0, 0)-window/2, 0) }

// Pause makes PauseTime at least wait, because a processor has asked for that. It never overdraws the budget.
func (a Account) Pause(wait time.Duration) {
	l := a.ledger
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.balances[a.key]
	b.fullAt = max(b.fullAt, time.Since(l.start)+window/2+min(wait, window/4))
	l.store(a.key, b)
}
