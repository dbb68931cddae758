package driver

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Scheduled is the Driver of a scheduled call. The call is accepted work that cannot end without trying to claim its
// name: together with its effects if it succeeds, and in one more attempt if it fails. See
// docs/design/sagas.md#scheduled-calls.
type Scheduled struct{ Isolated }

// Due implements Driver.
func (d Scheduled) Due(p Partition, t *timers.Timer) Next {
	if !txnstate.IsHolder(t.Visit) { // the pause before a retry of a call that has started
		return d.Isolated.Due(p, t)
	}
	// A saga cannot be evicted like its holder, so a flood of them waits here.
	if t.Visit.GetTxn().GetScheduled().GetSaga() && !p.HasRoomForSaga(t.Visit) {
		p.Timers().Postpone(t, p.Env().NowMs+RetryPauseMs)
		return Next{}
	}
	return Next{Do: Admit, Visit: start(p, t)}
}

// start starts the call of a holder, and returns its first visit.
func start(p Partition, t *timers.Timer) *rkcyv1.Visit {
	v := p.Timers().Start(t)
	call, s := v.GetTxn(), v.GetTxn().GetScheduled()
	v.Visit, v.Target = 0, txnstate.Place(s.GetConcern(), s.GetKey())
	// Its age counts from its start, or its locks would be reported as overdue at once.
	call.SubmitTimeMs = min(call.GetNotBeforeMs(), p.Env().NowMs)
	return v
}

// Cancel implements Driver.
func (d Scheduled) Cancel(p Partition, t *timers.Timer) Next {
	// A call that has started gets the request where it runs. An invalid one cannot be started in order to be failed,
	// and one that has failed already only has its name left to claim.
	if t.Started() || t.Err != nil || !d.Cancellable(t.Visit, false) {
		return Next{}
	}
	var v *rkcyv1.Visit
	if t.IsHolder() { // it has to start, because only the claim of a running call can end its holder
		v = start(p, t)
	} else {
		v = d.Isolated.Due(p, t).Visit
	}
	return Failure(v, Rejected, txnstate.ErrCancelled(v))
}

// Cancellable implements Rules.
func (Scheduled) Cancellable(v *rkcyv1.Visit, _ bool) bool {
	return v.GetTxn().GetScheduled().GetFailure() == nil
}

// Failed implements Driver.
func (d Scheduled) Failed(p Partition, v *rkcyv1.Visit, cause Cause, err *txn.Error) Next {
	if cause == Outdated || cause == Diverged {
		cause, err = AwaitUpgrade(p, v, cause, err)
	}
	switch {
	case cause == Transient && MayRetry(v, err), cause == Refused && txnstate.OnlyClaims(v): // the latter has lost its name
		return d.Isolated.Failed(p, v, cause, err)
	case v.GetTxn().GetScheduled().GetFailure() != nil: // the claim must not be given up
		return d.Isolated.Failed(p, v, Transient, txn.Errorf(errcode.Unavailable, "%s", err.Message))
	}
	// The call has failed for good. One more attempt claims its name, or its holder would block the later calls of the
	// instance.
	t := codec.Clone(v.GetTxn())
	t.Scheduled.Failure, t.Scheduled.Cancelled = txnstate.ErrorToProto(err), cause == Rejected && err.Code == errcode.Cancelled
	next := &rkcyv1.Visit{Txn: t, Attempt: v.GetAttempt() + 1, Target: txnstate.Placement(v)}
	t.NotBeforeMs = t.GetSubmitTimeMs()
	// A cancelled call need not wait for its start time. Any other keeps its due time for a redrive, even if this clock is behind.
	if t.GetScheduled().GetCancelled() {
		t.EffectiveTimeMs = min(t.GetEffectiveTimeMs(), p.Env().NowMs)
	}
	t.DeadlineMs = max(t.GetSubmitTimeMs(), t.GetEffectiveTimeMs()) + quantity.CeilMs(txnstate.DefaultTimeout)
	return Next{Do: Forward, Visit: next}
}

// Committed implements Driver.
func (d Scheduled) Committed(p Partition, v *rkcyv1.Visit, result *rkcyv1.StepResult, _ []SentMarker) Next {
	s := v.GetTxn().GetScheduled()
	if failure := txnstate.ErrorFromProto(s.GetFailure()); failure != nil {
		// Only the claim has committed, so the call ends with its earlier failure.
		if !s.GetCancelled() { // a cancellation is intended, so it needs no dead letter
			whole := *failure
			whole.Message = txnstate.StaffMessage(s.GetFailure())
			p.DeadLetter(txnstate.Unscheduled(v), fmt.Sprintf("%s %q of %s %q failed: %v",
				FailedCall, s.GetName(), s.GetConcern(), s.GetKey(), &whole))
		}
		return Next{Do: End, Visit: v, Response: txnstate.Failure(v, failure)}
	}
	if s.GetSaga() { // a delayed saga is pending from this commit on. It needs another id, because this one has a tombstone
		saga := txnstate.Unscheduled(v)
		id, secret := txnstate.Derive(v, "saga")
		saga.Txn.Id, saga.Txn.Secret = id[:], secret
		p.Suspend(&timers.Timer{Visit: saga, DueMs: saga.GetTxn().GetNotBeforeMs()})
	}
	return d.Isolated.Committed(p, v, result, nil)
}

// FailedCall begins the reason in the dead letter of a scheduled call.
const FailedCall = "the scheduled call"
