package saga

import (
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// trackOwnVersions advances OwnVersion for the instances that a saga has created and its unit has just changed. Call
// it when that unit commits. A commit increases a version by 1, or a creation also by txnstate.SuccessorGap, so any other
// difference is another transaction's change.
//
// A step without a compensation counts as another transaction, because deleting the instance would discard a credit
// that the saga reports as kept. The exception is a plain update, for which no built-in compensation exists.
func trackOwnVersions(v *rkcyv1.Visit) {
	if unit := txnstate.SagaStep(v); unit.GetCompensation() == "" && unit.GetCommand() != txn.CommandUpdate {
		return
	}
	for _, s := range v.GetSaga().GetSteps() {
		if s.GetCommand() != txn.CommandCreate || !txnstate.HasBuiltInUndo(s) || !txnstate.TookEffect(s) {
			continue
		}
		next := txnstate.OwnVersion(s) + 1
		for _, call := range v.GetSteps() {
			r := call.GetResult()
			isNext := r.GetVersion() == next || r.GetVersion() == next+txnstate.SuccessorGap
			if isNext && r.GetError() == nil && changesInstance(call) && txnstate.SameInstance(call, s) {
				s.Result.OwnVersion = r.GetVersion()
			}
		}
	}
}

// changesInstance reports whether a call that succeeds is certain to have made the version that it returns.
func changesInstance(call *rkcyv1.Step) bool {
	switch call.GetCommand() {
	// A compensation always has write access.
	case txn.CommandRead, txnctx.CommandEdit, txn.CommandEnsure, txn.CommandSchedule, txn.CommandCancel, txnstate.CommandBind:
		return false
	}
	return call.GetAccess() == rkcyv1.Access_ACCESS_WRITE
}

// cancelledCalls returns the value of StepResult.cancelled for the unit of v, whose function may have made several deletions.
func cancelledCalls(v *rkcyv1.Visit) (calls []*rkcyv1.CallChange) {
	for _, s := range v.GetSteps() {
		calls = append(calls, s.GetResult().GetCancelled()...)
	}
	return calls
}

// hasUndo reports whether a failure of v's transaction would have to run compensations.
func hasUndo(v *rkcyv1.Visit) bool {
	return slices.ContainsFunc(v.GetSaga().GetSteps(), txnstate.NeedsUndo)
}

// setResult sets the result of the current step of a saga, without ending the step.
func setResult(v *rkcyv1.Visit, result *rkcyv1.StepResult) {
	s := txnstate.SagaStep(v)
	before := txnstate.StepSize(s)
	s.Result = result
	v.Saga.Bytes += int64(txnstate.StepSize(s) - before)
}

// innerCalls returns the value of Step.calls for the current step of a saga, which must not be undoing.
func innerCalls(v *rkcyv1.Visit) []*rkcyv1.Step {
	calls := v.GetSteps()
	if len(calls) > 0 && txnstate.SagaStep(v).GetFunction() == "" { // the first call is the step itself
		calls = calls[1:]
	}
	outline := txnstate.Outline(calls)
	for i, s := range calls {
		if s.GetCommand() == txnctx.CommandRole && s.GetResult() != nil { // see txnstate.KeptRole
			outline[i].Result.Value = s.GetResult().GetValue()
		}
	}
	return outline
}

// keepCalls stores the calls of a saga's unit in its current step.
func keepCalls(v *rkcyv1.Visit) {
	s := txnstate.SagaStep(v)
	before := txnstate.StepSize(s)
	s.Calls = innerCalls(v)
	v.Saga.Bytes += int64(txnstate.StepSize(s) - before)
}

// interrupt records that the current step of a saga, if there is one, is abandoned before completion. The saga must not
// be undoing.
func interrupt(v *rkcyv1.Visit) {
	if txnstate.SagaStep(v) == nil {
		return
	}
	keepCalls(v)
	if txnstate.IsWaiting(v) { // drop the last read of an instance that was not ready
		setResult(v, nil)
	}
}

// appendSteps adds the calls that a saga's function has just made, and moves the saga to the first of them.
func appendSteps(v *rkcyv1.Visit, calls []*rkcyv1.Step) {
	moveTo(v, v.GetSaga().GetPosition())
	for _, s := range calls {
		v.Saga.Steps = append(v.Saga.Steps, s)
		v.Saga.Bytes += int64(txnstate.StepSize(s))
	}
}

// endStep records the result of a saga's current step, and moves the saga to its next step. If the step has
// failed, the calls that the function made after it are dropped. The caller must have resolved the step's locks.
//
// A function may assume that a failed step had no effect. If the step has failed but may have taken effect, it must
// have a compensation, and the saga moves to that instead.
func endStep(v *rkcyv1.Visit, result *rkcyv1.StepResult) {
	s := v.GetSaga()
	if result.GetError() != nil {
		txnstate.AddDetails(result.GetError(), map[string]string{errdetail.Step: strconv.Itoa(int(s.GetPosition()) + 1)})
		dropQueued(s)
	}
	keepCalls(v)
	setResult(v, result)
	s.TimeMs = max(s.GetTimeMs(), result.GetTimeMs())
	if result.GetError() != nil && txnstate.NeedsUndo(txnstate.SagaStep(v)) {
		moveTo(v, s.GetPosition())
		s.Undo, s.UndoStep = proto.CloneOf(result.GetError()), true
		return
	}
	moveTo(v, s.GetPosition()+1)
}

// rewind returns a saga to the step that has just ended, which keeps its result.
func rewind(v *rkcyv1.Visit) { moveTo(v, v.GetSaga().GetPosition()-1) }

// atStep adds the number of a saga's current step to the details of an error, unless the error has such a detail or
// there is no current step.
func atStep(v *rkcyv1.Visit, err *txn.Error) *txn.Error {
	if _, ok := err.Details[errdetail.Step]; ok || txnstate.SagaStep(v) == nil {
		return err
	}
	return err.With(errdetail.Step, strconv.Itoa(int(v.GetSaga().GetPosition())+1))
}

// beginUndo moves a saga that has failed to its last step that needs compensation. hasUndo must be true, and
// the caller must have released the locks of v.
func beginUndo(v *rkcyv1.Visit, err *txn.Error) {
	s := v.GetSaga()
	err = atStep(v, err)
	dropQueued(s)
	undoBefore(v, len(s.GetSteps()))
	s.Undo = txnstate.ErrorToProto(err)
}

// endUndo records that the current compensation has run, and moves the saga to the next one, or back to its function
// if only one step was to be undone. It returns false if the saga has ended. The caller must have resolved the
// compensation's locks.
func endUndo(v *rkcyv1.Visit) bool {
	s := v.GetSaga()
	result := proto.CloneOf(txnstate.SagaStep(v).GetResult())
	result.Undone = true
	setResult(v, result)
	if s.GetUndoStep() {
		s.Undo, s.UndoStep = nil, false
		moveTo(v, s.GetPosition()+1)
		return true
	}
	return undoBefore(v, int(s.GetPosition()))
}

// skipUndo gives up the current compensation, so that its step is kept, and moves the saga to the next one. It returns
// false if there is none.
func skipUndo(v *rkcyv1.Visit) bool {
	txnstate.SagaStep(v).Compensation, v.Saga.UndoStep = "", false
	return undoBefore(v, int(v.GetSaga().GetPosition()))
}

func undoBefore(v *rkcyv1.Visit, end int) bool {
	for i, s := range slices.Backward(v.GetSaga().GetSteps()[:end]) {
		if txnstate.NeedsUndo(s) {
			moveTo(v, uint32(i)) // the value is below MaxSagaSteps
			return true
		}
	}
	return false
}

// dropQueued drops the steps after the current one.
func dropQueued(s *rkcyv1.Saga) {
	keep := min(int(s.GetPosition())+1, len(s.GetSteps()))
	for _, dropped := range s.GetSteps()[keep:] {
		s.Bytes -= int64(txnstate.StepSize(dropped))
	}
	s.Steps = s.GetSteps()[:keep]
}

// moveTo discards the state of a saga's unit, and makes the step at the given position its next unit.
func moveTo(v *rkcyv1.Visit, position uint32) {
	v.Attempt++ // the markers of the last unit may still be in transit
	v.Target = txnstate.Placement(v)
	v.Visit++
	v.Saga.Position, v.Saga.Cause = position, ""
	v.Steps, v.Constraints, v.Participants, v.Upgrades = nil, nil, nil, nil
	v.Tries, v.Mismatches, v.Reloads = 0, 0, 0
	v.TimeMs = 0
}
