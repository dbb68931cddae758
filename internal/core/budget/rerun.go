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
	// rerunWindow is the time for which reruns can save up their share.
	rerunWindow = 500 * time.Millisecond
	// rerunPrice is added to the time of each visit, for the work outside the function: its messages, its commit, and its
	// event at an edge, which often shares the cores. The fault scenario live-load measures the effect on writes.
	rerunPrice = 300 * time.Microsecond
	// minRerunPause is the least time for which a user's reruns pause. Each pause begins with some refusals.
	minRerunPause = time.Second
)

// Worker implements engine.Budgets for one worker. Budgets belong to the processor, but each worker has its own share for
// reruns, so more workers can run more of them. It is not safe for concurrent use.
type Worker struct {
	*Ledger
	// rerunsFullAt is like balance.fullAt for the share.
	rerunsFullAt time.Duration
}

// AdmitRerun implements engine.Budgets. If the caller has spent half of its budget, the error is Exhausted.
func (w *Worker) AdmitRerun(t *rkcyv1.Transaction) *txn.Error {
	if t.GetEndUser() {
		if wait := w.accountOf(t).PauseTime(); wait > 0 {
			return Exhausted(max(wait, minRerunPause))
		}
	}
	untilFull := w.rerunsFullAt - time.Since(w.start)
	if untilFull <= rerunWindow {
		return nil
	}
	// If reruns came back as soon as there was room for one, most of them would be refused again.
	waitMs := quantity.CeilMs(untilFull - rerunWindow/2)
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
		// Several reruns can have been admitted together, and they must not overdraw the budget.
		a := w.accountOf(t)
		a.charge(cost+Logged(logged), max(window*3/4-a.charge(0, 0), 0))
	}
	w.rerunsFullAt = max(w.rerunsFullAt, time.Since(w.start)) + min((cost+rerunPrice)*100/rerunPercent, window)
}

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
