package txnstate

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// SetCaller records the authenticated caller in t. It does nothing for the zero Caller.
func SetCaller(t *rkcyv1.Transaction, c txn.Caller) {
	if c == (txn.Caller{}) {
		return
	}
	t.Caller, t.CallerName, t.CallerTenant, t.EndUser = c.ID, c.Name, c.Tenant, c.EndUser
}

// CallerOf returns the authenticated caller of t, or the zero Caller if it has none.
func CallerOf(t *rkcyv1.Transaction) txn.Caller {
	c := txn.Caller{Name: t.GetCallerName(), Tenant: t.GetCallerTenant(), EndUser: t.GetEndUser()}
	if c.Name != "" { // otherwise the field holds a network address
		c.ID = t.GetCaller()
	}
	return c
}

// Submitter returns the value of Response.submitter for the transactions of c. It is nil unless c is an end user.
func Submitter(c txn.Caller) []byte {
	if !c.EndUser {
		return nil
	}
	var room [128]byte
	sum := sha256.Sum256(append(append(binary.AppendUvarint(room[:0], uint64(len(c.ID))), c.ID...), c.Tenant...))
	return sum[:16]
}
