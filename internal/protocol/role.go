package protocol

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxKeptRoles limits Transaction.kept_roles.
const maxKeptRoles = 16

// KeptRoles returns the roles of v's caller that are kept for the work that its unit leaves behind: those that its
// transaction has kept already, and then those that the unit has read, the latest first.
func KeptRoles(v *rkcyv1.Visit) []*rkcyv1.KeptRole {
	kept := slices.Clip(v.GetTxn().GetKeptRoles())
	for _, s := range slices.Backward(v.GetSteps()) {
		isRole := s.GetCommand() == txn.CommandRole && len(s.GetResult().GetValue()) > 0
		if isRole && len(kept) < maxKeptRoles && findRole(kept, s.GetKey()) == "" {
			kept = append(kept, &rkcyv1.KeptRole{Key: s.GetKey(), Role: string(s.GetResult().GetValue())})
		}
	}
	return kept
}

// KeptRole returns the role that replaces the membership with the given key, or "" if there is none. Only compensations
// and scheduled calls use kept roles, because they must still run after their caller has been removed.
func KeptRole(v *rkcyv1.Visit, key string) string {
	if !Undoing(v) && !WasScheduled(txn.ID(v.GetTxn().GetId())) {
		return ""
	}
	return findRole(v.GetTxn().GetKeptRoles(), key)
}

func findRole(kept []*rkcyv1.KeptRole, key string) string {
	for _, k := range kept {
		if k.GetKey() == key {
			return k.GetRole()
		}
	}
	return ""
}
