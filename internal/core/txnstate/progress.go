package txnstate

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file describes how far a transaction has come, in terms that apply to all modes.

// IsIsolated reports whether t is a single unit, so that none of its attempts but the last can commit.
func IsIsolated(t *rkcyv1.Transaction) bool { return !IsSaga(t) }

// EarlierMarkers returns the commit markers that the earlier units of v's transaction have sent as messages.
func EarlierMarkers(v *rkcyv1.Visit) []*rkcyv1.SentMarker { return v.GetSaga().GetCommits() }

// ForgetMarkers removes the EarlierMarkers of v.
func ForgetMarkers(v *rkcyv1.Visit) {
	if v.GetSaga() != nil {
		v.Saga.Commits = nil
	}
}

// IsAborted reports whether r is the response of a transaction that has failed, and was neither compensated nor stuck.
func IsAborted(r *rkcyv1.Response) bool {
	return r.GetError() != nil && r.GetError().GetDetails()[errdetail.Saga] == ""
}

// maxUpcomingSteps limits the queued steps of a saga that Upcoming returns.
const maxUpcomingSteps = 256

// Upcoming returns lists of the calls that a visit is expected to make.
func Upcoming(v *rkcyv1.Visit) [2][]*rkcyv1.Step {
	switch saga := v.GetSaga(); {
	case len(v.GetSteps()) > 0:
		return [2][]*rkcyv1.Step{v.GetSteps()}
	case saga != nil && Undoing(v):
		return [2][]*rkcyv1.Step{v.GetUpgrades()}
	case saga != nil:
		queued := saga.GetSteps()[saga.GetPosition():]
		return [2][]*rkcyv1.Step{v.GetUpgrades(), queued[:min(len(queued), maxUpcomingSteps)]}
	case v.GetTxn().GetCall().GetFunction() == "":
		return [2][]*rkcyv1.Step{{v.GetTxn().GetCall()}}
	}
	return [2][]*rkcyv1.Step{v.GetUpgrades(), v.GetHints()}
}

// IsUnusedKey reports whether a call of v has a generated key that no other transaction can have used. An end user who
// knows such a key can create the instance first, and may have learned it from its own transaction, or from a write of a
// saga.
func IsUnusedKey(v *rkcyv1.Visit, s *rkcyv1.Step) bool {
	if !s.GetNewKey() || v.GetTxn().GetEndUser() || Undoing(v) {
		return false
	}
	done := v.GetSaga().GetSteps()
	done = done[:min(len(done), int(v.GetSaga().GetPosition()))]
	return !slices.ContainsFunc(done, func(step *rkcyv1.Step) bool { return step.GetAccess() != rkcyv1.Access_ACCESS_READ })
}

// IsFirstVisit reports whether v is the very first visit of its transaction, so that no step has
// run yet.
func IsFirstVisit(v *rkcyv1.Visit) bool {
	return v.GetVisit() == 0 && v.GetAttempt() <= 1 && len(v.GetParticipants()) == 0 && len(v.GetSteps()) == 0 && v.GetSaga() == nil
}

// CanShed reports whether the transaction of v has neither locks nor effects, so that rejecting it
// under load wastes no work.
func CanShed(v *rkcyv1.Visit) bool { return len(v.GetParticipants()) == 0 && !HasEffects(v) }

// IsStuck reports whether r is the response of a transaction that waits for an operator, and may respond again.
func IsStuck(r *rkcyv1.Response) bool {
	return r.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaStuck
}

// describeRollback returns the end of an error message, which tells the client what happened to the steps before v.
func describeRollback(v *rkcyv1.Visit) string {
	switch {
	case IsIrreversible(v): // the saga halts
		return ""
	case HasEffects(v):
		return "; its earlier steps were undone"
	}
	return "; nothing took effect"
}

// ErrCancelled returns the error of a visit whose transaction is cancelled.
func ErrCancelled(v *rkcyv1.Visit) *txn.Error {
	return txn.Errorf(errcode.Cancelled, "the transaction was cancelled%s", describeRollback(v))
}

// ErrDeadline returns the error of a visit whose deadline has passed.
func ErrDeadline(v *rkcyv1.Visit) *txn.Error {
	next := v.GetTxn().GetCall()
	if len(v.GetSteps()) > 0 {
		next = Target(v)
	} else if unit := Unit(v); unit != nil {
		next = unit
	}
	err := txn.Errorf(errcode.DeadlineExceeded, "the deadline passed before %s could run%s", Describe(next), describeRollback(v))
	if HasEffects(v) {
		return err
	}
	// The code alone leaves clients in doubt, because proxies and gRPC itself use it too.
	return err.With(errdetail.Outcome, errdetail.OutcomeNone)
}

// NamesInstances reports whether Upcoming may return any step. It does not for a function that has yet to run.
func NamesInstances(v *rkcyv1.Visit) bool {
	return len(v.Steps)+len(v.Hints)+len(v.Upgrades) > 0 || v.Saga != nil || v.Txn.GetCall().GetFunction() == ""
}
