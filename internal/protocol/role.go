package protocol

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxKeptRoles limits Transaction.kept_roles.
const maxKeptRoles = 16

// KeptRoles returns the roles of v's caller that a call keeps if v schedules it now: those that v's transaction has kept
// itself, and then those that it has read. Only the latest read of a membership counts, so a saga cannot pass on a role
// that it has seen removed.
func KeptRoles(v *rkcyv1.Visit) []*rkcyv1.KeptRole {
	kept, seen := slices.Clip(v.GetTxn().GetKeptRoles()), map[string]bool{}
	for _, s := range slices.Concat(roleReads(v.GetSteps()), sagaRoleReads(v.GetSaga())) {
		key, role := s.GetKey(), string(s.GetResult().GetValue())
		if !seen[key] && role != "" && len(kept) < maxKeptRoles && findRole(kept, key) == "" {
			kept = append(kept, &rkcyv1.KeptRole{Key: key, Role: role})
		}
		seen[key] = true
	}
	return kept
}

// KeptRole returns the role that replaces the membership with the given key, or "" if there is none. Only scheduled calls
// and compensations have one, because they must still run after their caller has been removed.
func KeptRole(v *rkcyv1.Visit, key string) string {
	if role := findRole(v.GetTxn().GetKeptRoles(), key); role != "" || !Undoing(v) {
		return role
	}
	for _, s := range sagaRoleReads(v.GetSaga()) {
		if role := s.GetResult().GetValue(); s.GetKey() == key && len(role) > 0 {
			return string(role)
		}
	}
	return ""
}

// sagaRoleReads is like roleReads for a saga, but the steps after its position come last. A role can change between two
// steps, and a compensation needs the one with which its own step has run.
func sagaRoleReads(s *rkcyv1.Saga) []*rkcyv1.Step {
	end := min(int(s.GetPosition())+1, len(s.GetSteps()))
	return slices.Concat(roleReads(s.GetSteps()[:end]), roleReads(s.GetSteps()[end:]))
}

// roleReads returns the completed reads of a role among steps and their inner calls, the latest first.
func roleReads(steps []*rkcyv1.Step) (reads []*rkcyv1.Step) {
	for _, s := range slices.Backward(steps) {
		if s.GetCommand() == txn.CommandRole && s.GetResult() != nil {
			reads = append(reads, s)
		}
		reads = append(reads, roleReads(s.GetCalls())...)
	}
	return reads
}

func findRole(kept []*rkcyv1.KeptRole, key string) string {
	for _, k := range kept {
		if k.GetKey() == key {
			return k.GetRole()
		}
	}
	return ""
}
