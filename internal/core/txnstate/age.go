package txnstate

import (
	"bytes"
	"cmp"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Age orders transactions for wait-die: by the time of their first submission, then by id. The order of two
// transactions is the same in all attempts, so a transaction that keeps restarting eventually becomes the oldest.
type Age struct {
	SubmitMs int64
	ID       txn.ID
	// Attempt distinguishes the attempts of one transaction, of which the earlier is older. An attempt can
	// meet the locks of an earlier one whose marker is still in transit.
	Attempt uint32
}

// AgeOf returns the age of the attempt that v belongs to.
func AgeOf(v *rkcyv1.Visit) Age {
	return Age{SubmitMs: v.GetTxn().GetSubmitTimeMs(), ID: txn.ID(v.GetTxn().GetId()), Attempt: v.GetAttempt()}
}

// Older reports whether a is older than b.
func (a Age) Older(b Age) bool { return a.Compare(b) < 0 }

// Compare orders ages, the oldest first.
func (a Age) Compare(b Age) int {
	return cmp.Or(cmp.Compare(a.SubmitMs, b.SubmitMs), bytes.Compare(a.ID[:], b.ID[:]), cmp.Compare(a.Attempt, b.Attempt))
}
