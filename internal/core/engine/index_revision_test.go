package engine

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// An earlier write intent may lack its index updates, and an earlier shared lock may protect a scan. A partition reports
// an index revision only when both have been released. Later locks do not delay the report.
func TestIndexRevisionWaitsForEarlierLocks(t *testing.T) {
	r := NewRestorer(logrecord.TopicPartition{Topic: "alpha"}, &Concern{Model: mustModel(t, enginetest.ListDefinition("alpha"))})
	p := r.p
	lock := func(key string, intent *rkcyv1.Instance) txn.ID {
		id := txn.NewID()
		p.locks.Restore(&rkcyv1.Lock{TxnId: id[:], Key: key, Intent: intent}, func(_ string, c *rkcyv1.Change) int { return proto.Size(c) })
		return id
	}
	want := func(revision uint64, due bool) {
		t.Helper()
		p.settleRevision()
		isDue := p.needsReport()
		p.reports.last = p.report(maxUnresolved)
		if p.reports.last.GetIndexRevision() != revision || isDue != due {
			t.Fatalf("the report is %v, and due: %t; want revision %d, and %t", p.reports.last, isDue, revision, due)
		}
	}
	p.beginEpoch(r.EpochClaim(Checkpoint{Epoch: 2, Writer: 1}))
	p.beginRevision(&modelapi.Indexes{Revision: 1})
	earlier := []txn.ID{lock("a", &rkcyv1.Instance{Version: 1}), lock("b", nil)}
	p.beginRevision(&modelapi.Indexes{Revision: 2})
	want(1, true)
	lock("c", nil)
	release := func(id txn.ID) { p.locks.Release(id, 0, func(*locktable.Lock, *locktable.Entry) bool { return true }) }
	release(earlier[0])
	want(1, true) // its attempt is no longer unresolved
	want(1, false)
	release(earlier[1])
	want(2, true)
}
