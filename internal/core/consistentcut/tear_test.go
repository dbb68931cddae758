package consistentcut

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestCutIsTornOnlyIfUnresolvedAttemptHasEnded(t *testing.T) {
	id, other := txn.ID{1}, txn.ID{2}
	pending := func(attempt uint32) *rkcyv1.Change {
		return &rkcyv1.Change{Pending: &rkcyv1.Pending{TxnId: id[:], Next: &rkcyv1.SuspendedVisit{Visit: &rkcyv1.Visit{Attempt: attempt}}}}
	}
	for name, test := range map[string]struct {
		change *rkcyv1.Change
		// lock and outcome are true if the change tears a lock of attempt 3, or an awaited outcome.
		lock, outcome bool
	}{
		"change of another transaction":       {change: &rkcyv1.Change{TxnId: other[:], Attempt: 3}},
		"change of an earlier attempt":        {change: &rkcyv1.Change{TxnId: id[:], Attempt: 2}, outcome: true},
		"change of the same attempt":          {change: &rkcyv1.Change{TxnId: id[:], Attempt: 3}, lock: true, outcome: true},
		"change of a later attempt":           {change: &rkcyv1.Change{TxnId: id[:], Attempt: 4}, lock: true, outcome: true},
		"pending record of the same attempt":  {change: pending(3)},
		"pending record of the later attempt": {change: pending(4), lock: true},
		"tombstone":                           {change: &rkcyv1.Change{Pending: &rkcyv1.Pending{TxnId: id[:]}}, lock: true, outcome: true},
	} {
		for attempt, want := range map[Attempt]bool{{id, 3}: test.lock, {id, 0}: test.outcome} {
			c := NewCollector(storageapi.Position{}, 0)
			c.setUnresolved(map[Attempt]storageapi.Partition{attempt: {}})
			c.checkResolved(test.change)
			if got := c.Tear(); (got != nil) != want || want && got.Attempt != attempt {
				t.Errorf("%s, attempt %d: got tear %v, want one: %v", name, attempt.Number, got, want)
			}
			c.setUnresolved(map[Attempt]storageapi.Partition{{id, 9}: {}})
			if got := c.Tear(); got != nil {
				t.Errorf("%s, attempt %d: got tear %v after the attempt was resolved", name, attempt.Number, got)
			}
		}
	}
}
