package protocol

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// IsSaga reports whether t is a saga, in which every step commits on its own.
func IsSaga(t *rkcyv1.Transaction) bool { return t.GetMode() == rkcyv1.Mode_MODE_SAGA }

// Undoing reports whether v runs the compensations of a failed saga.
func Undoing(v *rkcyv1.Visit) bool { return v.GetSaga().GetUndo() != nil }

// HasEffects reports whether v belongs to a saga that cannot start again from the beginning, because it has
// completed a step, begun to wait, or may have made an external call.
func HasEffects(v *rkcyv1.Visit) bool {
	s := sagaStep(v)
	return v.GetSaga().GetPosition() > 0 || Undoing(v) || s.GetResult() != nil || s.GetWait().GetUntilMs() != 0
}

// IsWaiting reports whether v belongs to a saga that sleeps or waits for an instance.
func IsWaiting(v *rkcyv1.Visit) bool { return !Undoing(v) && sagaStep(v).GetWait().GetUntilMs() != 0 }

// EffectiveTimeMs returns the time that the unit of v sees, in Unix ms.
func EffectiveTimeMs(v *rkcyv1.Visit) int64 {
	return max(v.GetTxn().GetEffectiveTimeMs(), v.GetSaga().GetTimeMs())
}

// sagaStep returns the step at the position of a saga, or nil.
func sagaStep(v *rkcyv1.Visit) *rkcyv1.Step {
	if s := v.GetSaga(); int(s.GetPosition()) < len(s.GetSteps()) {
		return s.GetSteps()[s.GetPosition()]
	}
	return nil
}

// checkSaga returns an error if the progress of a saga is malformed.
func checkSaga(v *rkcyv1.Visit) error {
	s := v.GetSaga()
	switch n := len(s.GetSteps()); {
	case IsSaga(v.GetTxn()) && v.GetTxn().GetCall().GetFunction() == "":
		return errors.New("a saga must call a function")
	case IsSaga(v.GetTxn()) && sagaStep(v) == nil && len(v.GetSteps())+len(v.GetParticipants()) > 0:
		return errors.New("a saga cannot have calls or locks between its steps")
	case s == nil:
		return nil
	case !IsSaga(v.GetTxn()) || v.GetCheckIdempotency():
		return errors.New("only a saga that has started can have the progress of a saga")
	case n > txnlimit.MaxSagaSteps:
		return fmt.Errorf("the saga has %d steps; at most %d are allowed", n, txnlimit.MaxSagaSteps)
	case int(s.GetPosition()) > n, Undoing(v) && !needsUndo(sagaStep(v)), s.GetUndoStep() && !Undoing(v):
		return fmt.Errorf("the saga has %d steps, and cannot be at step %d", n, s.GetPosition()+1)
	}
	for i, step := range s.GetSteps() {
		if i < int(s.GetPosition()) && step.GetResult() == nil {
			return fmt.Errorf("step %d of the saga is complete, but has no result", i+1)
		}
		if step.GetFunction() == "" && (step.GetWait() == nil || step.GetCommand() != "") {
			if err := checkCommand(step); err != nil {
				return fmt.Errorf("step %d of the saga: %w", i+1, err)
			}
		}
	}
	return nil
}

// compensationOf returns the step that undoes s.
func compensationOf(s *rkcyv1.Step) *rkcyv1.Step {
	undo := &rkcyv1.Step{Concern: s.GetConcern(), Key: s.GetKey(), Payload: s.GetPayload()}
	if s.GetFunction() != "" {
		undo.Function = s.GetCompensation()
	} else {
		undo.Command = s.GetCompensation()
	}
	if s.GetCompensateWithResult() {
		undo.Payload = s.GetResult().GetValue()
	}
	return undo
}

// tookEffect reports whether a step of a saga has, or may have, taken effect.
func tookEffect(s *rkcyv1.Step) bool {
	r := s.GetResult()
	return r != nil && !r.GetUndone() && (r.GetError() == nil || r.GetUncertain())
}

func needsUndo(s *rkcyv1.Step) bool { return s.GetCompensation() != "" && tookEffect(s) }

// isKept reports whether a step stays in effect if its saga is undone.
func isKept(s *rkcyv1.Step) bool {
	return s.GetCompensation() == "" && s.GetAccess() != rkcyv1.Access_ACCESS_READ && tookEffect(s)
}

// IsIrreversible reports whether v belongs to a saga with a step that has, or may have, taken effect and cannot be
// undone.
func IsIrreversible(v *rkcyv1.Visit) bool { return slices.ContainsFunc(v.GetSaga().GetSteps(), isKept) }

// IsHalted reports whether v belongs to a saga that is stuck because it has failed after such a step.
func IsHalted(v *rkcyv1.Visit) bool { return v.GetSaga().GetHalted() != 0 }

// Compensates returns the step that v is undoing, or nil.
func Compensates(v *rkcyv1.Visit) *rkcyv1.Step {
	if !Undoing(v) {
		return nil
	}
	return sagaStep(v)
}

// HasBuiltInUndo reports whether s is a create that a delete undoes, or the reverse.
func HasBuiltInUndo(s *rkcyv1.Step) bool {
	return s.GetCommand() == txn.CommandCreate && s.GetCompensation() == txn.CommandDelete ||
		s.GetCommand() == txn.CommandDelete && s.GetCompensation() == txn.CommandCreate && s.GetCompensateWithResult()
}

// OwnVersion returns the version of the instance that the step s has created, if only its saga has changed it.
func OwnVersion(s *rkcyv1.Step) uint64 {
	return max(s.GetResult().GetVersion(), s.GetResult().GetOwnVersion())
}

// TrackOwnVersions advances OwnVersion for the instances that a saga has created and its unit has just changed. Call
// it when that unit commits. A commit increases a version by 1, so a larger gap is another transaction's change.
//
// A step without a compensation counts as another transaction, because deleting the instance would discard a credit
// that the saga reports as kept. The exception is a plain update, for which no built-in compensation exists.
func TrackOwnVersions(v *rkcyv1.Visit) {
	if unit := sagaStep(v); unit.GetCompensation() == "" && unit.GetCommand() != txn.CommandUpdate {
		return
	}
	for _, s := range v.GetSaga().GetSteps() {
		if s.GetCommand() != txn.CommandCreate || !HasBuiltInUndo(s) || !tookEffect(s) {
			continue
		}
		next := OwnVersion(s) + 1
		if slices.ContainsFunc(v.GetSteps(), func(call *rkcyv1.Step) bool {
			r := call.GetResult()
			return r.GetVersion() == next && r.GetError() == nil && call.GetAccess() == rkcyv1.Access_ACCESS_WRITE && SameInstance(call, s)
		}) {
			s.Result.OwnVersion = next
		}
	}
}

// NeedsUndo reports whether a failure of v's transaction would have to run compensations.
func NeedsUndo(v *rkcyv1.Visit) bool { return slices.ContainsFunc(v.GetSaga().GetSteps(), needsUndo) }

// SetResult sets the result of the current step of a saga, without ending the step.
func SetResult(v *rkcyv1.Visit, result *rkcyv1.StepResult) {
	s := sagaStep(v)
	before := StepSize(s)
	s.Result = result
	v.Saga.Bytes += int64(StepSize(s) - before)
}

// InnerCalls returns the value of Step.calls for the current step of a saga, which must not be undoing.
func InnerCalls(v *rkcyv1.Visit) []*rkcyv1.Step {
	calls := v.GetSteps()
	if len(calls) > 0 && sagaStep(v).GetFunction() == "" { // the first call is the step itself
		calls = calls[1:]
	}
	return Outline(calls)
}

// keepCalls stores the calls of a saga's unit in its current step.
func keepCalls(v *rkcyv1.Visit) {
	s := sagaStep(v)
	before := StepSize(s)
	s.Calls = InnerCalls(v)
	v.Saga.Bytes += int64(StepSize(s) - before)
}

// Interrupt records that the current step of a saga, if there is one, is abandoned before completion. The saga must not
// be undoing.
func Interrupt(v *rkcyv1.Visit) {
	if sagaStep(v) == nil {
		return
	}
	if keepCalls(v); IsWaiting(v) { // drop the last read of an instance that was not ready
		SetResult(v, nil)
	}
}

// Append adds the calls that a saga's function has just made, and moves the saga to the first of them.
func Append(v *rkcyv1.Visit, calls []*rkcyv1.Step) {
	moveTo(v, v.GetSaga().GetPosition())
	for _, s := range calls {
		v.Saga.Steps = append(v.Saga.Steps, s)
		v.Saga.Bytes += int64(StepSize(s))
	}
}

// EndStep records the result of a saga's current step, and moves the saga to its next step. If the step has
// failed, the calls that the function made after it are dropped. The caller must have resolved the step's locks.
//
// A function may assume that a failed step had no effect. If the step has failed but may have taken effect, it must
// have a compensation, and the saga moves to that instead.
func EndStep(v *rkcyv1.Visit, result *rkcyv1.StepResult) {
	s := v.GetSaga()
	if result.GetError() != nil {
		withDetails(result.GetError(), map[string]string{errdetail.Step: strconv.Itoa(int(s.GetPosition()) + 1)})
		dropQueued(s)
	}
	keepCalls(v)
	SetResult(v, result)
	s.TimeMs = max(s.GetTimeMs(), result.GetTimeMs())
	if result.GetError() != nil && needsUndo(sagaStep(v)) {
		moveTo(v, s.GetPosition())
		s.Undo, s.UndoStep = proto.CloneOf(result.GetError()), true
		return
	}
	moveTo(v, s.GetPosition()+1)
}

// Rewind returns a saga to the step that has just ended, which keeps its result.
func Rewind(v *rkcyv1.Visit) { moveTo(v, v.GetSaga().GetPosition()-1) }

// AtStep adds the number of a saga's current step to the details of an error, unless the error has such a detail or
// there is no current step.
func AtStep(v *rkcyv1.Visit, err *txn.Error) *txn.Error {
	if _, ok := err.Details[errdetail.Step]; ok || sagaStep(v) == nil {
		return err
	}
	return err.With(errdetail.Step, strconv.Itoa(int(v.GetSaga().GetPosition())+1))
}

// BeginUndo moves a saga that has failed to its last step that needs compensation. NeedsUndo must be true, and
// the caller must have released the locks of v.
func BeginUndo(v *rkcyv1.Visit, err *txn.Error) {
	s := v.GetSaga()
	err = AtStep(v, err)
	dropQueued(s)
	undoBefore(v, len(s.GetSteps()))
	s.Undo = err.ToProto()
}

// EndUndo records that the current compensation has run, and moves the saga to the next one, or back to its function
// if only one step was to be undone. It returns false if the saga has ended. The caller must have resolved the
// compensation's locks.
func EndUndo(v *rkcyv1.Visit) bool {
	s := v.GetSaga()
	result := proto.CloneOf(sagaStep(v).GetResult())
	result.Undone = true
	SetResult(v, result)
	if s.GetUndoStep() {
		s.Undo, s.UndoStep = nil, false
		moveTo(v, s.GetPosition()+1)
		return true
	}
	return undoBefore(v, int(s.GetPosition()))
}

// SkipUndo gives up the current compensation, so that its step is kept, and moves the saga to the next one. It returns
// false if there is none.
func SkipUndo(v *rkcyv1.Visit) bool {
	sagaStep(v).Compensation, v.Saga.UndoStep = "", false
	return undoBefore(v, int(v.GetSaga().GetPosition()))
}

func undoBefore(v *rkcyv1.Visit, end int) bool {
	for i, s := range slices.Backward(v.GetSaga().GetSteps()[:end]) {
		if needsUndo(s) {
			moveTo(v, uint32(i)) //nolint:gosec // the value is below MaxSagaSteps
			return true
		}
	}
	return false
}

// dropQueued drops the steps after the current one.
func dropQueued(s *rkcyv1.Saga) {
	keep := min(int(s.GetPosition())+1, len(s.GetSteps()))
	for _, dropped := range s.GetSteps()[keep:] {
		s.Bytes -= int64(StepSize(dropped))
	}
	s.Steps = s.GetSteps()[:keep]
}

// moveTo discards the state of a saga's unit, and makes the step at the given position its next unit.
func moveTo(v *rkcyv1.Visit, position uint32) {
	v.Attempt++ // the markers of the last unit may still be in transit
	v.Target = Placement(v)
	v.Visit++
	v.Saga.Position, v.Saga.Cause = position, ""
	v.Steps, v.Constraints, v.Participants, v.Upgrades = nil, nil, nil, nil
	v.Tries, v.Mismatches, v.Reloads = 0, 0, 0
}

// Compensated returns the response of a saga whose compensations have all run.
func Compensated(v *rkcyv1.Visit) *rkcyv1.Response {
	return sagaFailure(v, proto.CloneOf(v.GetSaga().GetUndo()), map[string]string{errdetail.Saga: errdetail.SagaCompensated})
}

// Stuck returns the response of a saga that cannot continue for the given cause: it is halted, or a step, a
// compensation or the replay of its function keeps failing. The saga stays at its current visit.
func Stuck(v *rkcyv1.Visit, cause *txn.Error) *rkcyv1.Response {
	if IsHalted(v) {
		return sagaFailure(v, cause.ToProto(), map[string]string{errdetail.Saga: errdetail.SagaStuck})
	}
	if Undoing(v) {
		return sagaFailure(v, proto.CloneOf(v.GetSaga().GetUndo()),
			map[string]string{errdetail.Saga: errdetail.SagaStuck, errdetail.CompensationError: cause.Error()})
	}
	return sagaFailure(v, cause.ToProto(), map[string]string{errdetail.Saga: errdetail.SagaStuck, errdetail.ReplayError: cause.Message})
}

func sagaFailure(v *rkcyv1.Visit, err *rkcyv1.Error, details map[string]string) *rkcyv1.Response {
	return response(v, &rkcyv1.Response{Error: withDetails(withDetails(err, failureDetails(v)), details)})
}

// withDetails adds details to e. They are added even if the handler's own details have already
// reached the limit.
func withDetails(e *rkcyv1.Error, details map[string]string) *rkcyv1.Error {
	if e.Details == nil && len(details) > 0 {
		e.Details = map[string]string{}
	}
	maps.Copy(e.Details, (&txn.Error{Details: details}).ToProto().GetDetails())
	return e
}

// failureDetails returns the details that every error of v's transaction has: errdetail.Function, and for a saga
// errdetail.Kept, which lists the steps that took effect and have no compensation, and errdetail.Saga if it has undone
// a step.
func failureDetails(v *rkcyv1.Visit) map[string]string {
	details := map[string]string{}
	if name := v.GetTxn().GetCall().GetFunction(); name != "" {
		details[errdetail.Function] = name
	}
	var kept []string
	for i, s := range v.GetSaga().GetSteps() {
		if isKept(s) {
			kept = append(kept, strconv.Itoa(i+1))
		} else if s.GetResult().GetUndone() {
			details[errdetail.Saga] = errdetail.SagaCompensated
		}
	}
	if len(kept) > 0 {
		details[errdetail.Kept] = strings.Join(kept, ",")
	}
	return details
}
