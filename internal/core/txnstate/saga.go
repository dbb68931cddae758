package txnstate

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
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
	s := SagaStep(v)
	return v.GetSaga().GetPosition() > 0 || Undoing(v) || s.GetResult() != nil || s.GetWait().GetUntilMs() != 0
}

// IsWaiting reports whether v belongs to a saga that sleeps or waits for an instance.
func IsWaiting(v *rkcyv1.Visit) bool { return !Undoing(v) && SagaStep(v).GetWait().GetUntilMs() != 0 }

// EffectiveTimeMs returns the time that the unit of v sees, in Unix ms. It is never before a time that the function of a
// saga has seen, which a worker with another clock may have recorded.
func EffectiveTimeMs(v *rkcyv1.Visit) int64 {
	if v != nil && v.TimeMs > 0 && v.Saga == nil {
		return v.TimeMs
	}
	return effectiveTimeMs(v)
}

func effectiveTimeMs(v *rkcyv1.Visit) int64 {
	ms := v.GetTimeMs()
	if ms == 0 {
		ms = v.GetTxn().GetEffectiveTimeMs()
	}
	return max(ms, v.GetSaga().GetStartMs(), v.GetSaga().GetTimeMs())
}

// SagaStep returns the step at the position of a saga, or nil.
func SagaStep(v *rkcyv1.Visit) *rkcyv1.Step {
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
	case IsSaga(v.GetTxn()) && SagaStep(v) == nil && len(v.GetSteps())+len(v.GetParticipants()) > 0:
		return errors.New("a saga cannot have calls or locks between its steps")
	case s == nil:
		return nil
	case !IsSaga(v.GetTxn()) || v.GetCheckIdempotency():
		return errors.New("only a saga that has started can have the progress of a saga")
	case n > txnlimit.MaxSagaSteps:
		return fmt.Errorf("the saga has %d steps; at most %d are allowed", n, txnlimit.MaxSagaSteps)
	// The position may be n, between two steps. While the saga is undone, it names the step to compensate next.
	case int(s.GetPosition()) > n, Undoing(v) && !NeedsUndo(SagaStep(v)), s.GetUndoStep() && !Undoing(v):
		return fmt.Errorf("the saga has %d steps, and cannot be at step %d", n, s.GetPosition()+1)
	}
	for i, step := range s.GetSteps() {
		if i < int(s.GetPosition()) && step.GetResult() == nil {
			return fmt.Errorf("step %d of the saga is complete, but has no result", i+1)
		}
		// A sleep is the only step that has neither a function nor a command.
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

// TookEffect reports whether a step of a saga has, or may have, taken effect.
func TookEffect(s *rkcyv1.Step) bool {
	// An external call that has failed without a response is uncertain: the other service may have acted on it.
	r := s.GetResult()
	return r != nil && !r.GetUndone() && (r.GetError() == nil || r.GetUncertain())
}

// NeedsUndo reports whether a step of a saga is compensated if the saga fails.
func NeedsUndo(s *rkcyv1.Step) bool { return s.GetCompensation() != "" && TookEffect(s) }

// isKept reports whether a step stays in effect if its saga is undone.
func isKept(s *rkcyv1.Step) bool {
	return s.GetCompensation() == "" && s.GetAccess() != rkcyv1.Access_ACCESS_READ && TookEffect(s)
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
	return SagaStep(v)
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

// Compensated returns the response of a saga whose compensations have all run.
func Compensated(v *rkcyv1.Visit) *rkcyv1.Response {
	return sagaFailure(v, proto.CloneOf(v.GetSaga().GetUndo()), map[string]string{errdetail.Saga: errdetail.SagaCompensated})
}

// Stuck returns the response of a saga that cannot continue for the given cause: it is halted, or a step, a
// compensation or the replay of its function keeps failing. The saga stays at its current visit.
func Stuck(v *rkcyv1.Visit, cause *txn.Error) *rkcyv1.Response {
	if IsHalted(v) {
		return sagaFailure(v, ErrorToProto(cause), map[string]string{errdetail.Saga: errdetail.SagaStuck})
	}
	if Undoing(v) { // the caller gets the error that began the rollback, with the cause as a detail
		return sagaFailure(v, proto.CloneOf(v.GetSaga().GetUndo()),
			map[string]string{errdetail.Saga: errdetail.SagaStuck, errdetail.CompensationError: cause.Error()})
	}
	return sagaFailure(v, ErrorToProto(cause), map[string]string{errdetail.Saga: errdetail.SagaStuck, errdetail.ReplayError: cause.Message})
}

func sagaFailure(v *rkcyv1.Visit, err *rkcyv1.Error, details map[string]string) *rkcyv1.Response {
	return response(v, &rkcyv1.Response{Error: AddDetails(AddDetails(err, failureDetails(v)), details)})
}

// AddDetails adds details of the platform to e. They are added even if the handler's own details have already
// reached the limit.
func AddDetails(e *rkcyv1.Error, details map[string]string) *rkcyv1.Error {
	if e.Details == nil && len(details) > 0 {
		e.Details = map[string]string{}
	}
	for k, value := range details {
		e.Details[k] = truncate(value, maxErrorDetail)
	}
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
