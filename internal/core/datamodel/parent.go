package datamodel

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// callerSetsFields reports whether an end user has chosen the fields of a call's instance, and so must see the parents to
// which it newly refers. Otherwise the user could add a child to anybody's instance.
func callerSetsFields(call *modelapi.Call) bool {
	if !call.Visit.GetTxn().GetEndUser() || txnstate.Undoing(call.Visit) {
		return false
	}
	setsFields := func(s *rkcyv1.Step) bool {
		switch s.GetCommand() {
		case txn.CommandCreate, txn.CommandUpdate, txn.CommandUpsert, txn.CommandEnsure:
			return s.GetAsCaller() && txnstate.SameInstance(s, call.Step)
		}
		return false
	}
	// Each write of an instance replaces the constraints of the earlier ones, so it must keep their check.
	return setsFields(call.Step) || slices.ContainsFunc(call.Visit.GetSteps(), setsFields)
}
