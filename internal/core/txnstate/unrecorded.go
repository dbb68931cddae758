package txnstate

import rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"

// MayAskAgain reports whether an edge may set ReplyTo.asks_again in the transaction of v: it only reads, has no
// idempotency key, and has a waiting caller. See docs/design/reads.md#unrecorded-reads.
func MayAskAgain(v *rkcyv1.Visit) bool {
	t := v.GetTxn()
	reads := t.GetCall().GetAccess() == rkcyv1.Access_ACCESS_READ && !t.GetCall().GetExternal() && IsIsolated(t)
	return reads && t.GetIdempotency() == nil && !IsAccepted(v)
}

// IsUnrecorded reports whether a processor may lose v or its response, and so saves neither.
func IsUnrecorded(v *rkcyv1.Visit) bool {
	// A lost visit would never release its locks, and a lost marker is resolved by the outcome record. An attempt after
	// the first may follow one that had locks.
	neverLocked := v.GetAttempt() == 1 && len(v.GetParticipants()) == 0
	return v.GetTxn().GetReplyTo().GetAsksAgain() && neverLocked && MayAskAgain(v)
}
