package engine

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/enginetest"
	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A write intent of an earlier owner may lack its index updates, so a partition reports its index revision only when
// that intent has been resolved. Its own write intents do not delay the report.
func TestIndexRevisionWaitsForInheritedIntents(t *testing.T) {
	def := enginetest.ListDefinition("alpha")
	def.Indexes = []concern.Index{{Name: "by_x", Value: def.KeyOf}}
	indexed := &Concern{Model: mustModel(t, def)}
	r := NewRestorer(record.TopicPartition{Topic: "alpha"}, indexed)
	lock := func(id txn.ID, key string) {
		r.p.locks.Restore(&rkcyv1.Lock{TxnId: id[:], Key: key, Intent: &rkcyv1.Instance{Version: 1}}, func(_ string, c *rkcyv1.Change) int { return proto.Size(c) })
	}
	inherited := txn.NewID()
	lock(inherited, "a")
	b := r.Bid(Checkpoint{Epoch: 2, Writer: 1})
	p := r.p
	p.beginEpoch(b)
	for range 2 {
		if p.reports.last = p.report(maxUnresolved); p.reports.last.GetIndexRevision() != 0 || p.needsReport() {
			t.Fatalf("with an inherited write intent, the report is %v", p.reports.last)
		}
	}
	lock(txn.NewID(), "b")
	p.locks.Release(inherited, 0, func(*locktable.Lock, *locktable.Entry) bool { return true })
	if report := p.report(maxUnresolved); !p.needsReport() || report.GetIndexRevision() != 1 {
		t.Errorf("without inherited write intents, the report is %v", report)
	}

	var last Checkpoint
	if err := last.Read(p.nextCheckpoint(p.position(), JournalPosition{}).Record(p.stateTP())); err != nil {
		t.Fatal(err)
	}
	older := &Concern{Model: mustModel(t, enginetest.ListDefinition("alpha"))}
	if own, other := indexed.CheckRevision(last), older.CheckRevision(last); own != nil || txn.CodeOf(other) != errcode.FailedPrecondition {
		t.Errorf("a takeover by the same program: %v; by an older one: %v", own, other)
	}
}
