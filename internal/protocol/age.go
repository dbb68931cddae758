package protocol

import (
	"bytes"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Age orders transactions for wait-die: by the time of their first submission, then by id. It is the
// same in all attempts, so a transaction that keeps restarting eventually becomes the oldest.
type Age struct {
	SubmitMs int64
	ID       txn.ID
}

// AgeOf returns the age of a transaction.
func AgeOf(t *rkcyv1.Transaction) Age {
	return Age{SubmitMs: t.GetSubmitTimeMs(), ID: txn.ID(t.GetId())}
}

// Older reports whether a is older than b.
func (a Age) Older(b Age) bool {
	if a.SubmitMs != b.SubmitMs {
		return a.SubmitMs < b.SubmitMs
	}
	return bytes.Compare(a.ID[:], b.ID[:]) < 0
}
