package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file keeps preconditions and errors from telling an end user what the rule hides.

// checkPrecondition checks the precondition of a step against a committed instance. An error aborts the transaction.
func (s *Concern) checkPrecondition(v *rkcyv1.Visit, step *rkcyv1.Step, committed *rkcyv1.Instance, p *permit) *txn.Error {
	err := txnstate.CheckPrecondition(step, committed.GetVersion())
	if step.GetPrecondition() == nil || !txnstate.HasUserRights(v.GetTxn()) {
		return err
	}
	if committed.GetVersion() > 0 && s.levelOf(v, step, committed) == access.None {
		err = s.checkHidden(v, step, err)
	}
	if err != nil && p.denial != nil && p.denial.Code != errcode.NotFound { // a missing instance fails its precondition first
		return p.denial
	}
	return err
}

// checkHidden is checkPrecondition for an instance that the caller does not see. actual is the result of checking its
// real version.
//
// The client chooses the precondition of a request, and could probe the instance with it before the function has checked
// the caller. The instance therefore counts as missing. Trusted code must not act on that pretense, so its transaction
// aborts even if the precondition holds for a missing instance.
func (s *Concern) checkHidden(v *rkcyv1.Visit, step *rkcyv1.Step, actual *txn.Error) *txn.Error {
	asMissing := txnstate.CheckPrecondition(step, 0)
	switch fromRequest := proto.Equal(step.GetPrecondition(), v.GetTxn().GetCall().GetPrecondition()); {
	case step.GetAsCaller(), fromRequest && asMissing != nil:
		return asMissing
	case fromRequest && step.GetCommand() != txn.CommandCreate:
		return txn.AsError(s.missing(step.GetKey()))
	case fromRequest, actual != nil:
		return errConcealed(errcode.FailedPrecondition, step, "its precondition is on a hidden instance").
			With(errdetail.Precondition, "not shown")
	}
	return nil
}

// levelOf returns the level of the transaction's caller for a stored instance.
func (s *Concern) levelOf(v *rkcyv1.Visit, step *rkcyv1.Step, stored *rkcyv1.Instance) access.Level {
	instance, _ := s.decode(stored, "")        // nobody owns an instance that cannot be decoded
	caller, _ := s.callerAt(v, step, instance) // an external call has read no role, and so sees nothing
	return s.rule.Level(caller, instance)
}

// conceal returns the error of a command that has failed on the given instance, as the transaction's function and
// caller may see it. A handler's message can quote any field, so an end user who does not see all fields gets only the
// code. The error of a compensation is for operators, and never reaches an end user.
func (s *Concern) conceal(v *rkcyv1.Visit, step *rkcyv1.Step, stored *rkcyv1.Instance, err error) *txn.Error {
	e := txn.AsError(err)
	switch {
	case !txnstate.HasUserRights(v.GetTxn()), txnstate.Undoing(v), e.Details[errdetail.Public] != "":
	case stored.GetVersion() == 0, step.GetCommand() == txn.CommandCreate: // the handler has seen no stored value
	case !s.rule.SeesAll(s.levelOf(v, step, stored)):
		concealed := errConcealed(e.Code, step, e.Message)
		for _, limit := range []string{errdetail.LimitBytes, errdetail.LimitCount} {
			if value := e.Details[limit]; value != "" { // without it, accepted work would leave no dead letter
				concealed = concealed.With(limit, value)
			}
		}
		if e.Details[errdetail.NoRetry] != "" { // the code alone would invite a retry
			return txnstate.ApplicationError(concealed)
		}
		return concealed
	}
	return e
}

func errConcealed(code errcode.Code, step *rkcyv1.Step, cause string) *txn.Error {
	return txnstate.ErrConcealed(code, txnstate.Describe(step)+" failed; the reason involves data that the caller may not see", cause)
}
