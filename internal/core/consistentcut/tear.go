package consistentcut

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Attempt identifies an attempt of a transaction; see rkcyv1.Attempt.
type Attempt struct {
	Txn    txn.ID
	Number uint32
}

func compareAttempts(a, b *rkcyv1.Attempt) int {
	return cmp.Or(bytes.Compare(a.GetTxnId(), b.GetTxnId()), cmp.Compare(a.GetNumber(), b.GetNumber()))
}

func idOf(raw []byte) (id txn.ID) {
	copy(id[:], raw)
	return id
}

// Tear describes a transaction that is only partly contained in a cut. One of its attempts has ended in a cut number of
// the cut, but a partition still awaits the marker or outcome after a barrier that must have followed that message. The
// log has therefore lost the message.
type Tear struct {
	Attempt
	// Partition is a partition that awaits the message.
	Partition storageapi.Partition
}

// String describes the tear.
func (t *Tear) String() string {
	return fmt.Sprintf("transaction %s has ended, but the log has lost its marker for partition %d of %s",
		t.Txn, t.Partition.Partition, t.Partition.Concern)
}

// Tear returns a transaction that is only partly contained in the current cut, or nil. The result is final once no
// partition is missing. A torn cut must not be applied. It can be extended with Begin, and is whole again once the
// Frontier no longer lists the attempt as unresolved.
func (c *Collector) Tear() *Tear {
	if len(c.torn) == 0 {
		return nil
	}
	// Any tear would do, but the result must not depend on the order of a map.
	first := slices.MinFunc(slices.Collect(maps.Keys(c.torn)), func(a, b Attempt) int {
		return cmp.Or(bytes.Compare(a.Txn[:], b.Txn[:]), cmp.Compare(a.Number, b.Number))
	})
	return &Tear{Attempt: first, Partition: c.unresolved[first]}
}

// setUnresolved replaces the unresolved attempts, and forgets the tears of those that have been resolved.
func (c *Collector) setUnresolved(unresolved map[Attempt]storageapi.Partition) {
	c.unresolved, c.attempts = unresolved, map[txn.ID][]Attempt{}
	for a := range unresolved {
		c.attempts[a.Txn] = append(c.attempts[a.Txn], a)
	}
	maps.DeleteFunc(c.torn, func(a Attempt, _ bool) bool {
		_, listed := unresolved[a]
		return !listed
	})
}

// checkResolved adds to c.torn the unresolved attempts that have ended, according to a change of the current cut. A
// change never proves that a later attempt has ended: a step of a saga holds its locks after the earlier steps
// have committed.
func (c *Collector) checkResolved(change *rkcyv1.Change) {
	ended := func(id []byte, first, last uint32) {
		for _, a := range c.attempts[idOf(id)] {
			if first <= a.Number && a.Number <= last {
				c.torn[a] = true
			}
		}
	}
	switch pending := change.GetPending(); {
	case change.GetOutcomes() != nil:
		// Ignore errors, because no retry gets a response from a corrupt record.
		entries, _ := idempotency.Decompress(nil, change.GetOutcomes())
		_ = idempotency.Each(entries, func(e idempotency.Entry) error {
			if len(c.attempts[idOf(e.TxnID())]) == 0 {
				return nil
			}
			r, err := e.Decode()
			if err == nil && r.GetOutcome().GetError() == nil { // only a success proves that changes are missing
				ended(r.GetTxnId(), 0, math.MaxUint32)
			}
			return err
		})
	case pending == nil, len(change.GetTxnId()) > 0: // the latter has changed a scheduled call
		ended(change.GetTxnId(), 0, change.GetAttempt())
	case pending.GetNext() == nil: // the tombstone of a transaction that has ended
		ended(pending.GetTxnId(), 0, math.MaxUint32)
	default: // the transaction has no outcome yet
		// Only the attempts before the pending one have ended. Attempt 0 stands for the outcome, so it has not.
		ended(pending.GetTxnId(), 1, max(pending.GetNext().GetVisit().GetAttempt(), 1)-1)
	}
}
