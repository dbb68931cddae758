package txnstate

import (
	"cmp"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxKeptRoles limits Transaction.kept_roles.
const maxKeptRoles = 16

// KeptRoles returns the roles of v's caller that a call keeps if v schedules it now: those in the memberships that v has
// locked. A role that v has only kept itself, or that an earlier step of its saga has read, may have been removed since.
// A call that schedules itself would otherwise have that role forever.
func KeptRoles(v *rkcyv1.Visit) (kept []*rkcyv1.KeptRole) {
	for _, s := range roleReads(v.GetSteps()) {
		_, role := txnctx.RolesIn(s.GetResult().GetValue())
		if role != "" && len(kept) < maxKeptRoles && findRole(kept, s.GetKey()) == "" {
			kept = append(kept, &rkcyv1.KeptRole{Key: s.GetKey(), Role: role})
		}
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
		if role, _ := txnctx.RolesIn(s.GetResult().GetValue()); s.GetKey() == key && role != "" {
			return role
		}
	}
	return ""
}

// LastRole returns the role that the saga of v has last read in the membership with the given key, or else the one that it
// has kept. It returns "" if there is neither.
func LastRole(v *rkcyv1.Visit, key string) string {
	for _, s := range roleReads(v.GetSaga().GetSteps()) {
		if s.GetKey() == key {
			role, _ := txnctx.RolesIn(s.GetResult().GetValue())
			return role
		}
	}
	return findRole(v.GetTxn().GetKeptRoles(), key)
}

// StoredRoles returns all roles that KeptRole can return for v, now or during its compensations.
func StoredRoles(v *rkcyv1.Visit) (roles []string) {
	for _, kept := range v.GetTxn().GetKeptRoles() {
		roles = append(roles, kept.GetRole())
	}
	for _, s := range roleReads(v.GetSaga().GetSteps()) {
		role, _ := txnctx.RolesIn(s.GetResult().GetValue())
		roles = append(roles, role)
	}
	return roles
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
		if s.GetCommand() == txnctx.CommandRole && s.GetResult() != nil {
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

// SharerOf returns the name of the sharer whose role a step reads, or "" if it is another step.
func SharerOf(s *rkcyv1.Step) string {
	if s.GetCommand() != txnctx.CommandRole || s.GetOwner() == "" {
		return ""
	}
	return string(s.GetPayload())
}

// AwaitsSharers reports whether v has yet to read the role of a sharer.
func AwaitsSharers(v *rkcyv1.Visit) bool {
	isOutstanding := func(s *rkcyv1.Step) bool { return s.GetResult() == nil && SharerOf(s) != "" }
	return len(v.GetTxn().GetSharers()) > 0 && slices.ContainsFunc(v.GetSteps(), isOutstanding)
}

// lacksMembership reports whether v has failed with err, which may be nil, because the membership of its caller or of a sharer
// could not be loaded. The error of a load always has an id.
func lacksMembership(v *rkcyv1.Visit, err *rkcyv1.Error) bool {
	return err.GetDetails()[errdetail.ErrorID] != "" && Target(v).GetCommand() == txnctx.CommandRole
}

// addRoleChecks adds the roles that the attempt of v has read to its read set.
func addRoleChecks(out *rkcyv1.ReadSet, v *rkcyv1.Visit) {
	checks := map[string]*rkcyv1.RoleCheck{}
	for _, s := range v.GetSteps() {
		if s.GetCommand() != txnctx.CommandRole || s.GetResult() == nil {
			continue
		}
		sharer := SharerOf(s)
		tenant, ok := tenantIn(s.GetKey(), cmp.Or(sharer, v.GetTxn().GetCallerName()))
		if !ok || s.GetResult().GetError() != nil { // the error may quote the key, which has a user's name
			out.Caller = true
			continue
		}
		check := checks[tenant]
		if check == nil {
			check = &rkcyv1.RoleCheck{Tenant: tenant, Sharers: map[string]string{}}
			checks[tenant] = check
			out.Roles = append(out.Roles, check)
		}
		if role, _ := txnctx.RolesIn(s.GetResult().GetValue()); sharer == "" {
			check.Role = role
		} else {
			check.Sharers[sharer] = role
		}
	}
	slices.SortFunc(out.Roles, func(a, b *rkcyv1.RoleCheck) int { return strings.Compare(a.GetTenant(), b.GetTenant()) })
}

// tenantIn returns the tenant in the key of a user's membership, whichever of the two parts it is.
func tenantIn(key, user string) (tenant string, ok bool) {
	parts, err := txn.SplitKey(key, 2)
	if i := slices.Index(parts, user); err == nil && i >= 0 {
		return parts[1-i], true
	}
	return "", false
}
