package driver

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Isolated is the Driver of a transaction that is a single unit. The transaction ends with that unit, unless it is
// accepted work that can be retried.
type Isolated struct{}

// Begin implements Driver.
func (Isolated) Begin(_ Partition, v *rkcyv1.Visit) Next { return Next{Do: Run, Visit: v} }

// Committed implements Driver.
func (Isolated) Committed(p Partition, v *rkcyv1.Visit, result *rkcyv1.StepResult, _ []SentMarker) Next {
	return Next{Do: End, Visit: v, Response: txnstate.Success(p.Scratch(), v, result)}
}

// Failed implements Driver.
func (Isolated) Failed(p Partition, v *rkcyv1.Visit, cause Cause, err *txn.Error) Next {
	if cause == Outdated || cause == Diverged {
		cause, err = AwaitUpgrade(p, v, cause, err)
	}
	// A caller who waits decides about a retry. Only accepted work is retried here, and only if the cause can pass.
	if cause != Transient || !MayRetry(v, err) {
		GiveUp(p, v, cause, err)
		return Next{Do: Abort, Visit: v, Response: txnstate.Failure(v, err)}
	}
	next, nowMs := txnstate.Restart(v), p.Env().NowMs
	RetryAt(next, RetryTime(nowMs, v.GetAttempt()), nowMs)
	return Next{Do: Forward, Visit: next} // its first visit then waits in a timer
}

// Due implements Driver.
func (Isolated) Due(p Partition, t *timers.Timer) Next {
	p.Timers().Remove(t)
	return Next{Do: Admit, Visit: t.Visit}
}

// Cancel implements Driver.
func (Isolated) Cancel(p Partition, t *timers.Timer) Next {
	p.Timers().Remove(t)
	return Failure(t.Visit, Rejected, txnstate.ErrCancelled(t.Visit))
}

// Cancellable implements Rules.
func (Isolated) Cancellable(*rkcyv1.Visit, bool) bool { return true }

// SizeLimit implements Rules.
func (Isolated) SizeLimit(_ *rkcyv1.Visit, recordBytes int) int { return recordBytes }

// CheckResult implements Rules. The result becomes the response.
func (Isolated) CheckResult(_ *rkcyv1.Visit, result *rkcyv1.StepResult, recordBytes int) *txn.Error {
	if n := len(result.GetValue()); n > recordBytes {
		return txnstate.ErrTooLarge("response", n, recordBytes)
	}
	return nil
}

// Disposition implements Rules.
func (Isolated) Disposition(*rkcyv1.Visit) rkcyv1.Disposition {
	return rkcyv1.Disposition_DISPOSITION_ABORTED
}

// Classify implements Rules. The pause before a retry of accepted work is exempt from the limit.
func (Isolated) Classify(t *timers.Timer, _ bool) {
	t.Exempt = txnstate.IsAccepted(t.Visit) && (t.Visit.GetAttempt() > 1 || t.Visit.GetTries() > 0)
}
