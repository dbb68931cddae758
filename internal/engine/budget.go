package engine

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/budget"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Budgets charges end users for the time of the worker. Like the Watchdog, it has a clock, and its answers are input
// to the engine. See docs/design/limits.md#budgets.
type Budgets interface {
	// BeginRun returns the current time and, if t should not run, the time for which its caller stays in debt.
	BeginRun(t *rkcyv1.Transaction) (now time.Time, wait time.Duration)
	// EndRun charges the caller for the time since began, and for the bytes that t has added to the batch.
	EndRun(t *rkcyv1.Transaction, began time.Time, bytes int)
}

// followCharged carries out a Run or a Replay of an end user's transaction, unless that user is in debt.
//
// The check precedes every run, not just the first. Otherwise a burst of transactions could all pass it while they
// wait for a load or a lock, and only then become expensive.
func (x *executor) followCharged(p *partition, next driver.Next) {
	budgets, t := x.env.cfg.Budgets, next.Visit.GetTxn()
	began, wait := budgets.BeginRun(t)
	// Scheduled calls, which have no submitter, and sagas that have begun must run on time. Otherwise a user could
	// keep a hold from expiring by staying in debt.
	owed := t.GetReplyTo() == nil || protocol.HasEffects(next.Visit)
	if wait > 0 && !owed {
		x.refuseDebtor(p, next.Visit, began.Add(wait), budget.Exhausted(wait))
		return
	}
	// A saga can wait for days, so a budget that refills does not keep one user from filling the timers.
	if share := x.env.cfg.waitingBytes / timers.UserShare; next.Do == driver.Replay && !owed && x.env.timerBytesOf(t) > share {
		x.refuseDebtor(p, next.Visit, began, txn.Errorf(errcode.ResourceExhausted,
			"more than %d KiB of the caller's sagas are waiting, which is the limit of an end user; try again when some have ended",
			share>>10))
		return
	}
	before := x.out.bytes
	x.charging = true
	x.follow(p, next)
	x.charging = false
	budgets.EndRun(t, began, x.out.bytes-before)
}

// timerBytesOf returns the size of the timers that the end user of t has in all partitions, without scheduled calls.
func (env *environment) timerBytesOf(t *rkcyv1.Transaction) (bytes int64) {
	user := protocol.Submitter(protocol.CallerOf(t))
	for _, p := range env.sorted {
		bytes += p.timers.UserBytes(user)
	}
	return bytes
}

// refuseDebtor fails a transaction whose caller is in debt, or postpones it if it is accepted work. It tells the edge
// in a separate reply, because nobody there may be waiting for the transaction.
func (x *executor) refuseDebtor(p *partition, v *rkcyv1.Visit, until time.Time, err *txn.Error) {
	t := v.GetTxn()
	debt := &rkcyv1.Debt{CallerName: t.GetCallerName(), CallerTenant: t.GetCallerTenant(), UntilMs: until.UnixMilli()}
	if protocol.IsAccepted(v) {
		// The edge must accept no more until this one has had its next try, or the backlog would grow without limit.
		debt.UntilMs = driver.RetryTime(debt.GetUntilMs(), v.GetAttempt())
	}
	x.out.reply(t.GetReplyTo(), &rkcyv1.Response{TxnId: make([]byte, len(txn.ID{})), Debt: debt}, nil)
	x.fail(p, v, driver.Transient, err)
}
