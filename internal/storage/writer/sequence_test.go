package writer_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/storage/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Duplicate, late and early changes are applied once and in order, regardless of the offset at
// which one writer takes over from another. With the sequence number check disabled, the test must
// detect a violation.
func TestReorderedChangesAreAppliedOnce(t *testing.T) {
	r := newRig(t, 1)
	const changes = 8
	for n := range changes {
		r.sent[0] = append(r.sent[0], storagetest.Put(r.kind.Thing(fmt.Sprint("key-", n%3), nil), uint64(n+1))) //nolint:gosec // the value is too small to overflow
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
	partition := storage.Partition{Concern: storagetest.First, Generation: 1}
	end := storage.AppliedOffset{Next: r.ends[r.tp(0)], Number: changes}
	// run starts a writer at an applied offset. It returns the changes that the writer applies and
	// the applied offsets that it stores.
	run := func(begin storage.AppliedOffset) (applied []*rkcyv1.Change, marks []storage.AppliedOffset) {
		target := memory(r)
		if begin != (storage.AppliedOffset{}) {
			if err := target.Apply(t.Context(), []storage.Batch{{Partition: partition, Next: begin.Next, Number: begin.Number, Changes: r.sent[0][:begin.Number]}}); err != nil {
				t.Fatal(err)
			}
		}
		var mu sync.Mutex
		target.After = func(batches []storage.Batch) error {
			mu.Lock()
			defer mu.Unlock()
			marks = append(marks, storage.AppliedOffset{Next: batches[0].Next, Number: batches[0].Number})
			return nil
		}
		r.group = kafkatest.Name("storage")
		_, stop := r.start(target, func(c *writer.Config) { c.BatchMax, c.Linger = 1, time.Nanosecond })
		r.awaitOffsets()
		stop()
		// The group offset includes the sequence number, for processors.
		at, err := r.admin.GroupPositions(t.Context(), r.group, []record.TopicPartition{r.tp(0)})
		if !failpoint.Off(failpoint.StorageSequence) && (err != nil || at[r.tp(0)] != (kafka.Position{Offset: end.Next, Metadata: fmt.Sprint(end.Number)})) {
			t.Errorf("the group is at %v, %v", at, err)
		}
		return target.Applied(), marks
	}
	right := func(applied []*rkcyv1.Change) bool {
		if len(applied) != changes {
			return false
		}
		for i, c := range applied {
			if !proto.Equal(c, r.sent[0][i]) {
				return false
			}
		}
		return true
	}
	applied, marks := run(storage.AppliedOffset{})
	if !right(applied) || len(marks) < changes || marks[len(marks)-1] != end {
		t.Fatalf("applied: %v\napplied offsets: %v, want %v at last", applied, marks, end)
	}
	for _, begin := range marks[:len(marks)-1] {
		if applied, after := run(begin); !right(applied) || after[len(after)-1] != end {
			t.Errorf("from %v on, applied: %v\napplied offsets: %v", begin, applied, after)
		}
	}
	failpoint.Disable(failpoint.StorageSequence)
	defer failpoint.Reset()
	if applied, _ := run(storage.AppliedOffset{}); right(applied) {
		t.Error("the result is the same without the sequence check")
	}
}

// Bisecting for a rejected row can leave the applied offset inside an aggregated record.
func TestAppliedOffsetInsideAggregatedRecord(t *testing.T) {
	r := newRig(t, 1)
	for n := range 8 {
		r.sent[0] = append(r.sent[0], storagetest.Put(r.kind.Thing(fmt.Sprint("key-", n), nil), 1))
	}
	r.write(record.AggregateChanges(r.numbers(0, 1, 2, 3, 4, 5, 6, 7, 8))...)
	if n := r.ends[r.tp(0)]; n != 1 {
		t.Fatalf("%d records", n)
	}
	target := memory(r)
	partition := storage.Partition{Concern: storagetest.First, Generation: 1}
	if err := target.Apply(t.Context(), []storage.Batch{{Partition: partition, Number: 2, Changes: r.sent[0][:2]}}); err != nil {
		t.Fatal(err)
	}
	var written []string
	target.Before = func(batches []storage.Batch) error {
		var keys []string
		for _, c := range batches[0].Changes {
			if _, rejected := batches[0].Rejected[c.GetKey()]; !rejected {
				keys = append(keys, c.GetKey())
			}
		}
		if slices.Contains(keys, "key-5") {
			return storage.ErrRejected
		}
		written = append(written, keys...)
		return nil
	}
	_, stop := r.start(target, nil)
	r.awaitOffsets()
	stop()
	if !slices.Equal(written, []string{"key-2", "key-3", "key-4", "key-6", "key-7"}) {
		t.Errorf("written: %v", written)
	}
}
