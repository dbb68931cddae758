package datamodel

import (
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file words the refusals of the rule, and their remedies.

// errHidden returns the error of a step whose instance is missing, or hidden from its caller.
func (s *Concern) errHidden(step *rkcyv1.Step) error {
	if step.GetOwner() == "" {
		return s.missing(step.GetKey())
	}
	return noted(s.missing(step.GetKey()), staffnote.ForDevelopers(
		"an end user can refer only to a parent that it sees; if that is not required, add Trusted() to each call that writes the child"))
}

// noted returns an error with a note from package staffnote.
func noted(err error, note string) *txn.Error {
	return txn.Errorf(txn.CodeOf(err), "%s%s", txn.AsError(err).Message, note)
}

// readRemedy tells a developer which read has been refused, and how to allow it.
func readRemedy(concern, what, call string) string {
	return staffnote.OfRefusedRead("the visibility rule of %s does not show this end user %s; "+
		"if your code needs that for any caller, add Trusted() to %s, or set functions: READ_ALL in the Concern's option",
		concern, what, call)
}

// refuseRead returns the error of a missing instance, because any other would confirm a guess of its key.
func (s *Concern) refuseRead(v *rkcyv1.Visit, step *rkcyv1.Step) verdict {
	call := callName(step)
	if txnstate.Unit(v).GetWait() != nil {
		call = "Await" + needsEarlierRole
	} else if step.GetCommand() == txn.CommandRead {
		call = "Read or Find (with AsCaller() instead, a hidden instance counts as missing)"
	}
	return verdict{refusal: noted(s.missing(step.GetKey()), readRemedy(step.GetConcern(), "the instance", call))}
}

// writeRemedy tells a developer which write has been refused, and how to allow it. rule is that of the step's Concern.
func writeRemedy(rule *access.Rule, step *rkcyv1.Step) string {
	inSchema := "set functions: WRITE_ALL in the Concern's option"
	if len(rule.Owner) > 0 && !rule.Claimable {
		inSchema += ", or visibility.claimable if the user takes or gives back an instance without an owner"
	}
	return staffnote.ForDevelopers("the visibility rule of %s does not let this end user write the instance; "+
		"if any caller may do this to anybody's instance, add Trusted() to %s, or %s", step.GetConcern(), callName(step), inSchema)
}

const needsEarlierRole = " (in a tenant, an earlier step must have read the caller's role, as RequireRole does)"

// callName returns the name by which a developer knows the call of a step.
func callName(step *rkcyv1.Step) string {
	call := step.GetCommand()
	switch call {
	case txn.CommandRead, txn.CommandCreate, txn.CommandUpdate, txn.CommandUpsert, txn.CommandEnsure, txn.CommandDelete:
		call = strings.ToUpper(call[:1]) + call[1:]
	case txn.CommandSchedule:
		call = "ScheduleCall (and to a command that it schedules)"
	case txn.CommandCancel:
		call = "CancelCall"
	case txnctx.CommandEdit:
		call = "Edit"
	case txnstate.CommandAuthorize:
		call = "the scheduled step " + string(step.GetPayload())
	}
	if step.GetExternal() {
		call += needsEarlierRole
	}
	return call
}
