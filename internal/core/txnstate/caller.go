package txnstate

import (
	"crypto/sha256"
	"encoding/binary"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// SetCaller records the authenticated caller in t. It does nothing for the zero Caller. If t.Caller has the address
// of an anonymous user, that stays, because the user's budget and quotas belong to it.
func SetCaller(t *rkcyv1.Transaction, c txn.Caller) {
	if c == (txn.Caller{}) {
		return
	}
	if c.ID != txnctx.AnonymousID || !strings.HasPrefix(t.GetCaller(), txnctx.AnonymousID+":") {
		t.Caller = c.ID
	}
	t.CallerName, t.CallerTenant, t.EndUser = c.Name, c.Tenant, c.EndUser
}

// guardedWire is the first protocol version with Transaction.guarded, and rightsWire the first with Transaction.restricted
// and Transaction.system.
const guardedWire, rightsWire = 2, 3

// Guard gives t the rights of its caller, if that is an end user. An older processor would run t unchecked, so it must
// refuse t.
func Guard(t *rkcyv1.Transaction) {
	if t.GetEndUser() {
		t.Guarded, t.Restricted, t.Wire = true, true, max(t.GetWire(), rightsWire)
	}
}

// GuardLike gives t the rule of the transaction that has checked and scheduled it.
func GuardLike(t, parent *rkcyv1.Transaction) {
	if parent.GetRestricted() {
		Guard(t)
	} else if parent.GetGuarded() {
		t.Guarded, t.Wire = true, max(t.GetWire(), guardedWire)
	}
}

// RunAsSystem makes t independent of its caller, who still pays for it. An older processor would run t as that caller.
func RunAsSystem(t *rkcyv1.Transaction) {
	if HasCaller(t) {
		t.System, t.KeptRoles, t.Wire = true, nil, max(t.GetWire(), rightsWire)
		t.Guarded, t.Restricted = false, false
	}
}

// HasCaller reports whether the application sees a caller in t.
func HasCaller(t *rkcyv1.Transaction) bool {
	return (t.EndUser || t.CallerName != "" || t.CallerTenant != "") && !t.System
}

// HasUserRights reports whether visibility rules apply to t.
func HasUserRights(t *rkcyv1.Transaction) bool { return t.GetEndUser() && !t.GetSystem() }

// CallerOf returns the authenticated caller of t, or the zero Caller if it has none.
func CallerOf(t *rkcyv1.Transaction) txn.Caller {
	c := txn.Caller{Name: t.GetCallerName(), Tenant: t.GetCallerTenant(), EndUser: t.GetEndUser()}
	switch {
	case c.Name != "": // otherwise the field holds a network address
		c.ID = t.GetCaller()
	case c.EndUser:
		c.ID = txnctx.AnonymousID
	}
	return c
}

// IsFromSchedule reports whether a schedule of the platform file has submitted t.
func IsFromSchedule(t *rkcyv1.Transaction) bool {
	return strings.HasPrefix(CallerOf(t).ID, txnctx.KindSchedule+":")
}

// Submitter returns the value of Response.submitter for the transactions of c. It is nil unless c is an end user.
func Submitter(c txn.Caller) []byte {
	if !c.EndUser {
		return nil
	}
	return hashOf(c)
}

// StaffSubmitter is like Submitter for the functions that staff call. It is nil if c has no name, and never equals a
// result of Submitter, since the same person may lose its role.
func StaffSubmitter(c txn.Caller) []byte {
	if c.Name == "" {
		return nil
	}
	return hashOf(c)[:12]
}

func hashOf(c txn.Caller) []byte {
	var room [128]byte
	// The length keeps an ID and a tenant from colliding with another pair that joins to the same text.
	sum := sha256.Sum256(append(append(binary.AppendUvarint(room[:0], uint64(len(c.ID))), c.ID...), c.Tenant...))
	return sum[:16]
}
