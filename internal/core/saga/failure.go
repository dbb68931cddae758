package saga

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// MaxTries is the number of failed tries of a compensation, or of a replay, after which a saga is stuck.
	MaxTries = 10
	// The pause between tries doubles from pauseMs to maxPauseMs.
	pauseMs    = 100
	maxPauseMs = 10_000
)

// Failed implements driver.Driver. A failure of the platform is no reason to undo a saga with effects, which tries again
// instead. docs/design/sagas.md has a table of the cases.
func (Driver) Failed(p driver.Partition, v *rkcyv1.Visit, cause driver.Cause, err *txn.Error) driver.Next {
	if txnstate.Undoing(v) {
		return failUndo(p, v, cause, err)
	}
	if cause == driver.Outdated && !txnstate.HasEffects(v) {
		cause, err = driver.AwaitUpgrade(p, v, cause, err)
	}
	final := cause == driver.Rejected || cause == driver.Stopped || cause == driver.Fatal
	switch {
	case cause == driver.Refused: // the function may handle the error
		return afterStep(p, v, &rkcyv1.StepResult{Error: txnstate.ErrorToProto(err)})
	case cause == driver.Transient && driver.MayRetry(v, err):
		return repeatStep(p, v, err)
	case cause == driver.Diverged, !final && txnstate.HasEffects(v):
		return retry(p, v, err)
	case txnstate.IsIrreversible(v):
		return halt(p, v, err)
	default:
		driver.GiveUp(p, v, cause, err)
		return rollBack(v, err)
	}
}

// failUndo handles the failure of a compensation, which is tried again unless its code must not run.
func failUndo(p driver.Partition, v *rkcyv1.Visit, cause driver.Cause, err *txn.Error) driver.Next {
	if cause == driver.Unroutable && txnstate.Unit(v).GetFunction() != "" { // a function can start anywhere
		if home := txnstate.Home(v.GetTxn(), p.Env().Router); !txnstate.SameInstance(home, v.GetTarget()) {
			next := txnstate.Restart(v)
			next.Target = home
			return forward(next)
		}
	}
	if cause == driver.Fatal {
		v.Tries = MaxTries
	}
	return retry(p, v, err)
}

// repeatStep retries accepted work after a transient failure, for as long as the outage lasts. If earlier steps have
// committed, it repeats only the current one.
func repeatStep(p driver.Partition, v *rkcyv1.Visit, err *txn.Error) driver.Next {
	next, nowMs := txnstate.Restart(v), p.Env().NowMs
	if next.GetSaga() == nil {
		return driver.Isolated{}.Failed(p, v, driver.Transient, err)
	}
	next.Tries++
	dueMs := driver.RetryTime(nowMs, next.GetTries())
	driver.RetryAt(next, dueMs, nowMs)
	p.Suspend(&timers.Timer{Visit: next, DueMs: dueMs})
	return driver.Next{}
}

// retry schedules the next try of a compensation, a replay or a step that cannot run, or leaves the saga to an
// operator. Failures due to an unavailable database are not counted.
func retry(p driver.Partition, v *rkcyv1.Visit, err *txn.Error) driver.Next {
	next := txnstate.Restart(v)
	next.Mismatches = 0
	outage := err.Code == errcode.Unavailable && !errdetail.Final(err.Details)
	if !outage {
		next.Tries++
	}
	if saga := next.GetSaga(); saga != nil {
		saga.Cause = txnstate.StaffMessage(txnstate.ErrorToProto(err)) // truncated
	}
	if next.GetTries() >= MaxTries {
		return markStuck(p, next, err)
	}
	dueMs := p.Env().NowMs + min(int64(pauseMs)<<max(next.GetTries(), 1)>>1, maxPauseMs)
	if !txnstate.Undoing(next) { // the caller's deadline must not undo a saga that is only waiting for an upgrade
		driver.StartAt(next, dueMs)
	}
	p.Suspend(&timers.Timer{Visit: next, DueMs: dueMs})
	return driver.Next{}
}

// rollBack fails a saga that holds no locks, and undoes those of its steps that have a compensation. If it has others,
// only an operator may decide that.
func rollBack(v *rkcyv1.Visit, err *txn.Error) driver.Next {
	interrupt(v)
	if !hasUndo(v) {
		return driver.Next{Do: driver.Abort, Visit: v, Response: txnstate.Failure(v, atStep(v, err))}
	}
	beginUndo(v, err)
	return driver.Next{Do: driver.RollBack, Visit: v}
}

// afterUndo continues a saga after one of its compensations, or ends it if more is false.
func afterUndo(v *rkcyv1.Visit, more bool) driver.Next {
	if more {
		return forward(v)
	}
	return driver.Next{Do: driver.End, Visit: v, Response: txnstate.Compensated(v)}
}

// halt leaves a saga to an operator, because it has failed after a step that cannot be undone. Undoing only the other
// steps could refund a debit and keep its credit.
func halt(p driver.Partition, v *rkcyv1.Visit, err *txn.Error) driver.Next {
	next := txnstate.Restart(v)
	cause := *atStep(v, err)
	cause.Message += "; the saga has a step that cannot be undone"
	next.Saga.Halted, next.Saga.Cause = err.Code, txnstate.StaffMessage(txnstate.ErrorToProto(&cause)) // truncated
	return markStuck(p, next, &cause)
}

// markStuck suspends a saga until an operator retries it, and tells its caller.
func markStuck(p driver.Partition, v *rkcyv1.Visit, cause *txn.Error) driver.Next {
	p.Env().Logger.Error("a saga is stuck", "txn_id", txn.ID(v.GetTxn().GetId()).String(),
		"function", v.GetTxn().GetCall().GetFunction(), "compensating", txnstate.Undoing(v), "error", cause)
	p.Suspend(&timers.Timer{Visit: v, Stuck: true})
	return driver.Next{Do: driver.Report, Visit: v, Response: txnstate.Stuck(v, cause)}
}

// Retry implements driver.Sequencer. It resumes or abandons a stuck saga.
func (d Driver) Retry(p driver.Partition, t *timers.Timer, r *rkcyv1.Retry) driver.Next {
	switch v := t.Visit; {
	case r.GetAbandonAttempt() == 0:
		// Save the timer even though it is already due. If its instance must be loaded first, the
		// timer cannot fire in this batch, and so must survive a takeover.
		p.Timers().Remove(t)
		v.Tries, t.Stuck, t.DueMs = 0, false, p.Env().NowMs
		if s := v.GetSaga(); s != nil {
			s.Resumed, s.Halted = s.GetResumed() || s.GetHalted() != 0, 0
		}
		d.Classify(t, false)
		p.Timers().Add(t)
	case r.GetAbandonAttempt() == v.GetAttempt() && t.Err == nil:
		p.Timers().Remove(t)
		return abandon(v)
	}
	return driver.Next{}
}

// abandon undoes as much as possible of a stuck saga.
func abandon(v *rkcyv1.Visit) driver.Next {
	if txnstate.Undoing(v) {
		return afterUndo(v, skipUndo(v))
	}
	if s := v.GetSaga(); s != nil {
		s.Halted = 0
	}
	return rollBack(v, txn.Errorf(errcode.Cancelled, "the saga was stuck, and staff have abandoned it"))
}
