package writer_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Duplicate, late and early changes are applied once and in order, regardless of the position at
// which one writer takes over from another.
func TestReorderedChangesAreAppliedOnce(t *testing.T) {
	r := newRig(t, 1)
	const changes = 8
	for n := range uint64(changes) {
		r.commit(r.thing(fmt.Sprint("key-", n%3), n+1))
		r.closeCut()
	}
	r.write(r.numbers(0,
		1, 2, 3,
		2, 3, 4, // a new owner resends unacknowledged changes
		6, 7, // 5 was lost
		3,       // a late duplicate from the first owner
		4, 5, 6, // resent; 7 is lost
		8,
		7, 8,
		8, 1,
	)...)
	end := storageapi.AppliedOffset{Next: r.ends[r.tp(0)], Number: changes}
	// run starts a writer on a target that has the given updates, and returns the writer's updates.
	run := func(earlier []storageapi.Update) (updates []storageapi.Update) {
		target := memory(r)
		for _, u := range earlier {
			if err := target.Apply(t.Context(), u); err != nil {
				t.Fatal(err)
			}
		}
		target.After = func(u storageapi.Update) error {
			updates = append(updates, u)
			return nil
		}
		r.targetName = kafkatest.Name(t, "target")
		_, stop := r.start(target, func(c *writer.Config) { c.BatchMax, c.Linger = 1, time.Nanosecond })
		r.awaitOffsets()
		stop()
		// The group offset includes the sequence number and the cut number, for processors.
		at, err := r.admin.GroupPositions(t.Context(), r.group(), []logrecord.TopicPartition{r.tp(0)})
		if err != nil || at[r.tp(0)] != (kafka.Position{Offset: end.Next, Metadata: fmt.Sprintf("%d %d", end.Number, r.cutNumber)}) {
			t.Errorf("after %d updates, the group reaches %v, %v", len(earlier), at, err)
		}
		applied := target.Applied()
		if !slices.EqualFunc(applied, r.sent[0], func(a, b *rkcyv1.Change) bool { return proto.Equal(a, b) }) ||
			r.position(target).Applied[stored(0)] != end {
			t.Errorf("after %d updates, the target reaches %v with the changes %v", len(earlier), r.position(target).Applied, applied)
		}
		return updates
	}
	all := run(nil)
	for i, u := range all {
		if len(u.Batches) > 0 {
			run(all[:i+1])
		}
	}
}

// A cut can leave the applied offset inside an aggregated record.
func TestAppliedOffsetInsideAggregatedRecord(t *testing.T) {
	r := newRig(t, 1)
	for n := range 8 {
		if n == 2 {
			r.closeCut()
		}
		r.commit(r.thing(fmt.Sprint("key-", n), 1))
	}
	r.write(logrecord.AggregateChanges(r.numbers(0, 1, 2, 3, 4, 5, 6, 7, 8))...)
	if n := r.ends[r.tp(0)]; n != 1 {
		t.Fatalf("%d records", n)
	}
	target := memory(r)
	_, stop := r.start(target, nil)
	r.awaitCut(target)
	stop()
	if at := r.position(target).Applied[stored(0)]; at != (storageapi.AppliedOffset{Number: 2}) || len(target.Applied()) != 2 {
		t.Fatalf("the target has %d changes at %v, want 2 at offset 0", len(target.Applied()), at)
	}
	r.closeCut()
	r.start(target, nil)
	r.awaitOffsets()
	r.check(target)
}

// The end of a retired partition is the primary's applied offset, which can lie beyond duplicates of the last changes.
func TestRetiredPartitionIsReadPastDuplicates(t *testing.T) {
	r := newRig(t, 1)
	r.put(r.thing("key", 1))
	target := memory(r)
	_, stop := r.start(target, nil)
	r.awaitCut(target)
	stop()
	r.write(r.numbers(0, 1)...)
	c := r.retire()
	r.start(target, nil)
	r.awaitOffsets()
	if left := r.position(target).Unfinished(c); len(left) > 0 {
		t.Errorf("the target has not finished %v", left)
	}
}

// retire retires the only partition of the Concern at its end, and returns the Concern.
func (r *rig) retire() *rkcyv1.ConcernConfig {
	r.Helper()
	c := r.published.GetConcerns()[0]
	c.Generation, c.Retired = 2, []*rkcyv1.RetiredGeneration{{Generation: 1, Partitions: 1, StorageEnds: []int64{r.ends[r.tp(0)]}}}
	current := kafka.TopicSpec{Name: topology.NewNames(r.published).StorageTopic(c.GetName()), Partitions: 1, Replication: 1}
	if _, err := r.admin.EnsureTopics(r.Context(), []kafka.TopicSpec{current}); err != nil {
		r.Fatal(err)
	}
	return c
}
