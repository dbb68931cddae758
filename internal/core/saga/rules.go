package saga

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Cancellable implements driver.Rules. A compensation is never cancelled, and an operator who resumes a halted saga
// overrules the earlier requests.
func (Driver) Cancellable(v *rkcyv1.Visit, earlier bool) bool {
	return !txnstate.Undoing(v) && (!earlier || !v.GetSaga().GetResumed())
}

// SizeLimit implements driver.Rules. A compensation has a higher limit, because it adds its error and its calls to a
// saga that may have reached the limit, and rejecting it would leave the saga stuck.
//
// The engine's size limits leave 3 records of room for a response. After a commit, a saga may instead write up to three
// copies of itself: a dead letter, a visit or timer, and a Pending record. Or it ends, and the markers of its steps are
// sent again, for which it has set aside room in its own size. The remainder of a batch has room for four copies of a
// saga that is being undone.
func (Driver) SizeLimit(v *rkcyv1.Visit, recordBytes int) int {
	if txnstate.Undoing(v) {
		return recordBytes + 3*txnlimit.InstanceBytes(recordBytes)
	}
	return recordBytes
}

// markerSize returns the amount by which a marker increases the size of its saga. It covers the record in which the
// marker is sent again, and its copies in the response and the outcome.
func markerSize(to *rkcyv1.Participant) int { return len(to.GetTopic()) + 10*txnstate.FieldOverhead }

// CheckResult implements driver.Rules. The result becomes part of the saga.
func (d Driver) CheckResult(v *rkcyv1.Visit, result *rkcyv1.StepResult, recordBytes int) *txn.Error {
	if txnstate.Undoing(v) { // the result of a compensation is discarded
		return nil
	}
	n := txnstate.CallsSize(&rkcyv1.Visit{Txn: v.GetTxn(), Saga: v.GetSaga()}) + len(result.GetValue())
	for _, s := range innerCalls(v) {
		n += txnstate.StepSize(s)
	}
	for _, c := range cancelledCalls(v) {
		n += len(c.GetName()) + len(c.GetTxn()) + txnstate.FieldOverhead
	}
	for _, at := range v.GetParticipants() {
		n += markerSize(at)
	}
	return txnstate.CheckSize(n, d.SizeLimit(v, recordBytes))
}

// Disposition implements driver.Rules.
func (Driver) Disposition(v *rkcyv1.Visit) rkcyv1.Disposition {
	switch {
	case txnstate.Undoing(v), txnstate.IsIrreversible(v):
		return rkcyv1.Disposition_DISPOSITION_UNFINISHED
	case hasUndo(v):
		return rkcyv1.Disposition_DISPOSITION_UNDOING
	case txnstate.HasEffects(v): // the completed steps have no compensation
		return rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE
	default:
		return rkcyv1.Disposition_DISPOSITION_ABORTED
	}
}

// Classify implements driver.Rules.
func (Driver) Classify(t *timers.Timer, restored bool) {
	v := t.Visit
	// After a takeover, check at once whether an awaited instance has changed, and whether this version of the program
	// can replay a saga that is stuck.
	if restored && (awaits(t) || t.Stuck && t.Err == nil && !txnstate.Undoing(v) && !txnstate.IsHalted(v)) {
		t.Stuck, t.DueMs = false, 1
	}
	t.Awaits = awaits(t)
	retries := v.GetAttempt() > 1 && v.GetSaga() == nil || v.GetTries() > 0
	t.Exempt = retries && txnstate.IsAccepted(v) && t.Call == nil && !txnstate.Undoing(v)
}

// awaits reports whether t is the timeout of a saga that waits for its instance to change.
func awaits(t *timers.Timer) bool {
	v := t.Visit
	return t.Err == nil && !t.Stuck && v.GetTries() == 0 && txnstate.IsWaiting(v) && txnstate.Unit(v).GetResult() != nil
}

// Trouble implements driver.Sequencer.
func (Driver) Trouble(v *rkcyv1.Visit) (cause string, undoing bool) {
	return v.GetSaga().GetCause(), txnstate.Undoing(v)
}
