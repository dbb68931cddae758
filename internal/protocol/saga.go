package protocol

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Undoing reports whether v runs the compensations of a failed saga.
func Undoing(v *rkcyv1.Visit) bool { return v.GetUndo() != nil }

// PlanIndex returns the index of v in the transaction's plan. Undo visits continue the numbering:
// in a plan with n visits, visit 2n-1-j undoes visit j.
func PlanIndex(v *rkcyv1.Visit) int {
	n, i := len(v.GetTxn().GetVisits()), int(v.GetVisit())
	if Undoing(v) {
		return 2*n - 1 - i
	}
	return i
}

// IsLast reports whether v is the last visit, which commits the transaction.
func IsLast(v *rkcyv1.Visit) bool {
	return !Undoing(v) && int(v.GetVisit())+1 == len(v.GetTxn().GetVisits())
}

// StepsOf returns the indexes of the steps that v runs, in execution order. For an undo visit,
// these are the steps to compensate, in reverse.
func StepsOf(v *rkcyv1.Visit) []uint32 {
	steps := v.GetTxn().GetVisits()[PlanIndex(v)].GetSteps()
	if !Undoing(v) {
		return steps
	}
	return undoSteps(v, PlanIndex(v))
}

func undoSteps(v *rkcyv1.Visit, index int) []uint32 {
	var out []uint32
	for _, i := range v.GetTxn().GetVisits()[index].GetSteps() {
		if v.GetTxn().GetSteps()[i].GetCompensation() != "" && !v.GetResults()[i].GetSkipped() {
			out = append(out, i)
		}
	}
	slices.Reverse(out)
	return out
}

// StepAt returns step i of the transaction, or its compensation if v is an undo visit.
func StepAt(v *rkcyv1.Visit, i uint32) *rkcyv1.Step {
	s := v.GetTxn().GetSteps()[i]
	if !Undoing(v) {
		return s
	}
	undo := &rkcyv1.Step{Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCompensation()}
	if s.GetCompensateWithResult() {
		undo.Payload = v.GetResults()[i].GetValue()
	} else {
		undo.Payload, undo.Inputs = s.GetPayload(), s.GetInputs()
	}
	return undo
}

// nextUndo returns the undo visit for the last visit at or before index that has a step to
// compensate, or nil if there is none.
func nextUndo(v *rkcyv1.Visit, index int, failure *rkcyv1.Error) *rkcyv1.Visit {
	for j := index; j >= 0; j-- {
		if len(undoSteps(v, j)) > 0 {
			return &rkcyv1.Visit{
				Txn: v.GetTxn(), Attempt: v.GetAttempt(), Results: v.GetResults(), Undo: failure,
				Visit: uint32(2*len(v.GetTxn().GetVisits()) - 1 - j), //nolint:gosec // the value is below 2*MaxSteps
			}
		}
	}
	return nil
}

// AdvanceUndo returns the transition after the compensations of an undo visit have succeeded.
func AdvanceUndo(v *rkcyv1.Visit) Transition {
	if next := nextUndo(v, PlanIndex(v)-1, v.GetUndo()); next != nil {
		return Transition{Next: next}
	}
	return Transition{Response: response(v, &rkcyv1.Response{
		Error: sagaError(v, map[string]string{errdetail.Saga: errdetail.SagaCompensated}),
	})}
}

// Stuck returns the response for a saga whose compensation has failed too often. The saga stays at
// its current visit.
func Stuck(v *rkcyv1.Visit, cause *txn.Error) Transition {
	return Transition{Stuck: true, Response: response(v, &rkcyv1.Response{
		Error: sagaError(v, map[string]string{errdetail.Saga: errdetail.SagaStuck, errdetail.CompensationError: cause.Error()}),
	})}
}

// atStep returns err with the number of the failed step as a detail.
func atStep(v *rkcyv1.Visit, err *txn.Error) *txn.Error {
	steps := StepsOf(v)
	at := slices.IndexFunc(steps, func(i uint32) bool { return v.GetTxn().GetSteps()[i].GetCommand() == err.Details[errdetail.Command] })
	return err.With(errdetail.Step, strconv.Itoa(int(steps[max(at, 0)])+1))
}

// sagaError returns the error that made a saga fail, with additional details.
func sagaError(v *rkcyv1.Visit, details map[string]string) *rkcyv1.Error {
	maps.Copy(details, keptDetails(v))
	return withDetails(proto.CloneOf(v.GetUndo()), details)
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

// keptDetails returns the errdetail.Kept detail, which lists the steps of a saga that took effect and have
// no compensation. It returns nil if there are none.
func keptDetails(v *rkcyv1.Visit) map[string]string {
	if !txnplan.IsSaga(v.GetTxn()) {
		return nil
	}
	var steps []string
	for i, r := range v.GetResults() {
		s := v.GetTxn().GetSteps()[i]
		if r.GetVersion() > 0 && !r.GetSkipped() && s.GetCompensation() == "" && s.GetAccess() != rkcyv1.Access_ACCESS_READ {
			steps = append(steps, strconv.Itoa(i+1))
		}
	}
	if len(steps) == 0 {
		return nil
	}
	return map[string]string{errdetail.Kept: strings.Join(steps, ",")}
}
