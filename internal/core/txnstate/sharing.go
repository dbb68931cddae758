package txnstate

import (
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file decides who may have the outcome of a run that another caller has made, for plain calls and for live queries.
// See docs/design/reads.md#shared-runs.

// Users choose their names, so Transaction.sharers is limited in bytes too.
const maxSharers, maxSharerBytes = 256, 16 << 10

// CallerKind says which callers can share a run at all.
type CallerKind int

// Every caller is of one of these kinds.
const (
	Staff CallerKind = iota
	SignedInUser
	AnonymousUser
)

// CallerKindOf returns the kind of a caller. The zero Caller counts as staff.
func CallerKindOf(c txn.Caller) CallerKind {
	switch {
	case !c.EndUser:
		return Staff
	case c.Name == "":
		return AnonymousUser
	}
	return SignedInUser
}

// Audience is the callers who wait for one run of a read-only step.
type Audience struct {
	// Leader is the caller of the run.
	Leader txn.Caller
	// Sharers is the value of Transaction.sharers.
	Sharers []string
	bytes   int
}

// SharersFit reports whether one run can check the roles of that many names, which have that many bytes together.
func SharersFit(names, bytes int) bool { return names <= maxSharers && bytes <= maxSharerBytes }

// Invite makes the run check the roles of c too, if there is room.
func (a *Audience) Invite(c txn.Caller) {
	if SharersFit(len(a.Sharers)+1, a.bytes+len(c.Name)) && !a.Invited(c) {
		a.Sharers = append(a.Sharers, c.Name)
		a.bytes += len(c.Name)
	}
}

// Invited reports whether the run was asked to check the roles of c, or need not be.
func (a *Audience) Invited(c txn.Caller) bool {
	return CallerKindOf(c) != SignedInUser || c.Name == a.Leader.Name || slices.Contains(a.Sharers, c.Name)
}

// Includes reports whether the run would have ended in the same way for c. reads is its read set, or nil if it has none.
func (a *Audience) Includes(c txn.Caller, reads *rkcyv1.ReadSet) bool {
	if c == a.Leader {
		return true
	}
	if reads == nil || reads.GetCaller() || CallerKindOf(c) != CallerKindOf(a.Leader) {
		return false
	}
	for _, check := range reads.GetRoles() {
		if role, known := a.roleIn(check, c); !known || role != check.GetRole() {
			return false
		}
	}
	return true
}

// Regrouping says where a caller belongs after a run.
type Regrouping int

const (
	// Served means that the caller may have the run's outcome.
	Served Regrouping = iota
	// OtherRoles means that it should try again with those who have its roles.
	OtherRoles
	// Unchecked means that the run has had no room to read its roles.
	Unchecked
	// Alone means that no run of another caller would serve it.
	Alone
)

// Place regroups a caller after a run, whose read set may be nil. roles is equal for the callers for whom the run's role checks
// have had equal results, and empty if those are unknown. It only suggests who should try to share the next run.
func (a *Audience) Place(c txn.Caller, reads *rkcyv1.ReadSet) (_ Regrouping, roles string) {
	roles, known := a.rolesOf(c, reads)
	switch {
	case a.Includes(c, reads):
		return Served, roles
	case reads == nil || reads.GetCaller():
		return Alone, roles
	case known:
		return OtherRoles, roles
	case !a.Invited(c):
		return Unchecked, roles
	}
	return Alone, roles
}

func (a *Audience) rolesOf(c txn.Caller, reads *rkcyv1.ReadSet) (_ string, known bool) {
	var parts []string
	for _, check := range reads.GetRoles() {
		role, known := a.roleIn(check, c)
		if !known {
			return "", false
		}
		parts = append(parts, check.GetTenant(), role)
	}
	return strings.Join(parts, "\x00"), true
}

func (a *Audience) roleIn(check *rkcyv1.RoleCheck, c txn.Caller) (role string, known bool) {
	if c.Name == a.Leader.Name { // a membership belongs to a name
		return check.GetRole(), true
	}
	role, known = check.GetSharers()[c.Name]
	return role, known
}

// MayHaveCaused reports whether the run might not have failed with err, which may be nil, if it had had no sharers. Their names
// and roles count toward the size of the transaction, and a membership that cannot be loaded ends it.
func (a *Audience) MayHaveCaused(err error, reads *rkcyv1.ReadSet) bool {
	if err == nil || len(a.Sharers) == 0 {
		return false
	}
	// That a sharer's role is missing from reads proves nothing: a user can choose a name that no membership can have.
	details := txn.AsError(err).Details
	mayLackMembership := reads.GetCaller() && details[errdetail.ErrorID] != "" // see lacksMembership
	return details[errdetail.LimitBytes] != "" || mayLackMembership
}
