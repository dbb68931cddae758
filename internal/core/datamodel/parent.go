package datamodel

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// mustSeeParent reports whether an end user must see the instance of the named Concern to which a call's instance newly
// refers. Otherwise the user could add a child to anybody's instance, whose owner could then not delete that.
func (s *Concern) mustSeeParent(call *modelapi.Call, parent string) bool {
	if !isGuarded(call.Visit) {
		return false
	}
	rule := s.Rules.Concern(parent)
	mayBeHidden := !rule.ShowsEveryInstance(isAnonymous(call.Visit)) && !wasUnprotected(call.Visit, rule)
	needsCheck := func(step *rkcyv1.Step) bool {
		if !txnstate.SameInstance(step, call.Step) || step.GetAccess() == rkcyv1.Access_ACCESS_READ {
			return false
		}
		untrusted := mayBeHidden && !step.GetTrusted() && (step.GetAsCaller() || !rule.FunctionsReadAll())
		switch step.GetCommand() {
		case txn.CommandCreate, txn.CommandUpdate, txn.CommandUpsert, txn.CommandEnsure:
			return untrusted || step.GetAsCaller()
		case txn.CommandSchedule, txn.CommandCancel:
			return false
		}
		return untrusted && step.GetOwner() == ""
	}
	// Each write of an instance replaces the constraints of the earlier ones, so it must keep their check.
	return needsCheck(call.Step) || slices.ContainsFunc(call.Visit.GetSteps(), needsCheck)
}
