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

// Undoing reports whether a visit is one of a saga that is being undone.
func Undoing(v *rkcyv1.Visit) bool { return v.GetUndo() != nil }

// PlanIndex returns the index in the plan of what a visit works on. Undo visits
// are numbered on: with n visits, visit 2n-1-j undoes visit j.
func PlanIndex(v *rkcyv1.Visit) int {
	n, i := len(v.GetTxn().GetVisits()), int(v.GetVisit())
	if Undoing(v) {
		return 2*n - 1 - i
	}
	return i
}

// IsLast reports whether a visit is the one whose end commits the transaction.
func IsLast(v *rkcyv1.Visit) bool {
	return !Undoing(v) && int(v.GetVisit())+1 == len(v.GetTxn().GetVisits())
}

// StepsOf returns the indexes of the steps that a visit runs, in order: those
// of the plan, or in reverse those that have to be undone.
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

// StepAt returns step i as a visit runs it: as it was submitted, or its
// compensation.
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

// nextUndo returns the visit that undoes the latest of the visits up to index
// that leaves something to undo; nil if there is none.
func nextUndo(v *rkcyv1.Visit, index int, failure *rkcyv1.Error) *rkcyv1.Visit {
	for j := index; j >= 0; j-- {
		if len(undoSteps(v, j)) > 0 {
			return &rkcyv1.Visit{
				Txn: v.GetTxn(), Attempt: v.GetAttempt(), Results: v.GetResults(), Undo: failure,
				Visit: uint32(2*len(v.GetTxn().GetVisits()) - 1 - j), //nolint:gosec // < 2*MaxSteps
			}
		}
	}
	return nil
}

// AdvanceUndo returns what follows after the compensations of an undo visit
// ran.
func AdvanceUndo(v *rkcyv1.Visit) Transition {
	if next := nextUndo(v, PlanIndex(v)-1, v.GetUndo()); next != nil {
		return Transition{Next: next}
	}
	return Transition{Response: response(v, &rkcyv1.Response{
		Error: undone(v, map[string]string{errdetail.Saga: errdetail.SagaCompensated}),
	})}
}

// Stuck returns the answer for a saga whose compensation was refused too often.
// The saga stays where it is.
func Stuck(v *rkcyv1.Visit, refusal *txn.Error) Transition {
	return Transition{Response: response(v, &rkcyv1.Response{
		Error: undone(v, map[string]string{errdetail.Saga: errdetail.SagaStuck, errdetail.CompensationError: refusal.Error()}),
	})}
}

// atStep adds to the error of a saga at which step it failed.
func atStep(v *rkcyv1.Visit, err *txn.Error) *txn.Error {
	steps := StepsOf(v)
	at := slices.IndexFunc(steps, func(i uint32) bool { return v.GetTxn().GetSteps()[i].GetCommand() == err.Details[errdetail.Command] })
	return err.With(errdetail.Step, strconv.Itoa(int(steps[max(at, 0)])+1))
}

// undone returns why a saga went back.
func undone(v *rkcyv1.Visit, details map[string]string) *rkcyv1.Error {
	maps.Copy(details, kept(v))
	return withDetails(proto.CloneOf(v.GetUndo()), details)
}

// withDetails adds details, which are there however many others the handler has given.
func withDetails(e *rkcyv1.Error, details map[string]string) *rkcyv1.Error {
	if e.Details == nil && len(details) > 0 {
		e.Details = map[string]string{}
	}
	maps.Copy(e.Details, (&txn.Error{Details: details}).ToProto().GetDetails())
	return e
}

// kept tells of the steps of a saga that took effect and have no compensation.
func kept(v *rkcyv1.Visit) map[string]string {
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
