package engine

import (
	"encoding/binary"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// changesOf returns one storage record per key, starting at offset at.
func changesOf(tb testing.TB, at int64, keys ...string) []logrecord.Record {
	tb.Helper()
	records := make([]logrecord.Record, len(keys))
	for i, key := range keys {
		var id txn.ID
		binary.BigEndian.PutUint64(id[:], uint64(at)+uint64(i))
		raw, err := proto.Marshal(&rkcyv1.Change{
			Key: key, After: &rkcyv1.Instance{Value: make([]byte, 100), Version: 1}, TxnId: id[:], Attempt: 1,
		})
		if err != nil {
			tb.Fatal(err)
		}
		records[i] = logrecord.Record{Offset: at + int64(i), Sequence: uint64(at) + uint64(i) + 1, Key: []byte(key), Value: raw}
	}
	return records
}

func feed(tb testing.TB, r *Restorer, records []logrecord.Record) {
	tb.Helper()
	for _, rec := range records {
		if err := r.AddChange(rec); err != nil {
			tb.Fatal(err)
		}
	}
}

func numbered(prefix string, n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%07d", prefix, i)
	}
	return keys
}

func (x *table) restorer(concern string, partition int32, applied uint64) *Restorer {
	tp := logrecord.TopicPartition{Topic: processTopic(concern), Partition: partition}
	return newRestorer(newPartition(tp, x.served[tp.Topic]), applied)
}

// The memory for a restore depends on the number of instances, not the number of changes.
func TestRestoreOfHotInstances(t *testing.T) {
	x := newTable(t)
	r := x.restorer("alpha", 0, 0)
	for i := range 1000 {
		feed(t, r, changesOf(t, int64(i)*10, numbered("k", 10)...))
	}
	if n := r.p.instances.Unflushed(); n > 2000 {
		t.Errorf("%d unflushed changes for 10 instances", n)
	}
	e := x.cluster.newEngine()
	r.finish(e, 0)
	e.advance(r.p.tp, 10_000)
	if e.env.cache.PinnedBytes() != 0 || r.p.instances.Unflushed() != 0 {
		t.Errorf("%d bytes are pinned, %d unflushed changes are left", e.env.cache.PinnedBytes(), r.p.instances.Unflushed())
	}
}

// The cost of finish must not grow with the number of instances, because it runs on the worker's
// goroutine and blocks other partitions.
func TestFinishCostIsIndependentOfInstances(t *testing.T) {
	x := newTable(t)
	allocations := func(instances int) float64 {
		const runs = 5 // AllocsPerRun adds a warm-up run
		var restorers []*Restorer
		for range runs + 1 {
			r := x.restorer("alpha", 0, 0)
			feed(t, r, changesOf(t, 0, numbered("k", instances)...))
			restorers = append(restorers, r)
		}
		return testing.AllocsPerRun(runs, func() {
			restorers[0].finish(x.cluster.newEngine(), 0)
			restorers = restorers[1:]
		})
	}
	if few, many := allocations(1000), allocations(5000); many > few+50 {
		t.Errorf("%.0f allocations with 1,000 instances, %.0f with 5,000", few, many)
	}
}

// BenchmarkRestore measures the restore of changes that the database lacks.
func BenchmarkRestore(b *testing.B) {
	records := changesOf(b, 0, numbered("00000000-0000-7000-8000-", 100_000)...)
	b.ReportAllocs()
	for b.Loop() {
		feed(b, newRestorer(newPartition(logrecord.TopicPartition{}, &Concern{Model: &datamodel.Concern{}}), 0), records)
	}
}
