package cache

import (
	"math"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func instance(version uint64) *rkcyv1.Instance {
	return &rkcyv1.Instance{Value: make([]byte, 100), Version: version}
}

func newTable() *Table { return NewTable(logrecord.TopicPartition{Topic: "t"}) }

// wantKeys checks the keys in memory, and that the sizes of the cache match its entries.
func wantKeys(t *testing.T, c *Cache, tables []*Table, want string) {
	t.Helper()
	var keys []string
	var total, pinned int64
	for _, table := range tables {
		for id := lists; id < table.entries.end(); id++ {
			e := table.entries.at(id)
			if e.in(freeList) {
				continue
			}
			key := string(table.arena.item(e.at).key())
			size := SizeOf(key, table.Peek(key))
			keys, total = append(keys, key), total+size
			if e.pinned() {
				pinned += size
			}
		}
	}
	slices.Sort(keys)
	if got := strings.Join(keys, " "); got != want {
		t.Errorf("instances %q, want %q", got, want)
	}
	if c.Bytes() != total || c.PinnedBytes() != pinned {
		t.Errorf("%d bytes and %d pinned, want %d and %d", c.Bytes(), c.PinnedBytes(), total, pinned)
	}
}

func TestDirectReadsKeepAnInstanceCached(t *testing.T) {
	c, table := New(3*SizeOf("a", instance(1))), newTable()
	c.Attach(table)
	load := func(key string) {
		table.Load(key, instance(1))
		c.Evict()
	}
	table.Preload("a", instance(1))
	for _, key := range strings.Fields("b c d e f g") {
		table.View().Read("a", &Barrier{})
		load(key)
	}
	wantKeys(t, c, []*Table{table}, "a f g")
	for _, key := range strings.Fields("h i j k l") {
		load(key)
	}
	wantKeys(t, c, []*Table{table}, "j k l")
	for _, key := range strings.Fields("j k l") {
		table.View().Read(key, &Barrier{})
	}
	c.limit = 0 // reads postpone an eviction, but do not lift the limit
	c.Evict()
	wantKeys(t, c, []*Table{table}, "")
}

func TestDirectReadUsesAPreloadedInstance(t *testing.T) {
	c, table := New(3*SizeOf("a", instance(1))), newTable()
	c.Attach(table)
	for _, key := range strings.Fields("a b c") {
		table.Preload(key, instance(1))
	}
	table.View().Read("b", &Barrier{})
	table.DropPreloaded()
	wantKeys(t, c, []*Table{table}, "b")
}

func TestRestoredTablesAreEvictedInOrderOfFlush(t *testing.T) {
	c, tables := New(0), []*Table{newTable(), newTable()}
	for i, keys := range []string{"a b a b c", "d e"} {
		for n, key := range strings.Fields(keys) {
			tables[i].Restore(key, instance(1), uint64(n+1))
		}
		c.Attach(tables[i])
	}
	tables[0].Advance(3) // the second change of b is still unflushed
	tables[1].Advance(2)
	wantKeys(t, c, tables, "a b c d e")
	one := SizeOf("a", instance(1))
	for _, step := range []struct {
		limit int64
		want  string
	}{{4, "b c d e"}, {3, "b c e"}, {0, "b c"}} {
		c.limit = step.limit * one
		c.Evict()
		wantKeys(t, c, tables, step.want)
	}
	tables[0].Advance(4)
	c.Evict()
	wantKeys(t, c, tables, "c")
	c.Detach(tables[0])
	wantKeys(t, c, tables, "")
}

func TestCacheIsUsableAfterItsLastTablesAreDetached(t *testing.T) {
	c, tables := New(0), []*Table{newTable(), newTable(), newTable()}
	for _, table := range tables[:2] {
		table.Restore("unflushed", instance(1), 1)
		table.Load("loaded", instance(1))
		c.Attach(table)
	}
	c.Detach(tables[:2]...)
	wantKeys(t, c, tables, "")
	c.Attach(tables[2])
	tables[2].Load("new", instance(1))
	wantKeys(t, c, tables, "new")
	c.Evict()
	if c.Evictions() != 1 {
		t.Errorf("%d evictions, want 1", c.Evictions())
	}
}

func TestPinAppliesToInstanceLoadedLater(t *testing.T) {
	c, table := New(0), newTable()
	c.Attach(table)
	table.Pin("a")
	table.Load("a", instance(1))
	table.Load("b", instance(1))
	c.Evict()
	wantKeys(t, c, []*Table{table}, "a")
	table.Unpin("a")
	c.Evict()
	wantKeys(t, c, []*Table{table}, "")
	if invariant.Catch(func() { table.Unpin("a") }) == nil {
		t.Error("a second Unpin violates no invariant")
	}
}

func TestAbsentInstanceIsDroppedUnlessUnflushed(t *testing.T) {
	c, table := New(math.MaxInt64), newTable()
	c.Attach(table)
	table.Load("missing", &rkcyv1.Instance{})
	table.Write(Handle{}, "deleted", &rkcyv1.Instance{}, 1, 0)
	c.DropAbsent()
	wantKeys(t, c, []*Table{table}, "deleted")
}

func TestWriteOutOfOrderViolatesInvariant(t *testing.T) {
	table := newTable()
	table.Write(Handle{}, "a", instance(1), 2, 0)
	if invariant.Catch(func() { table.Write(Handle{}, "b", instance(1), 2, 0) }) == nil {
		t.Error("a sequence number was used twice")
	}
}

func TestViewShowsOnlyCommittedBatches(t *testing.T) {
	first, second, third := instance(1), instance(2), instance(3)
	c, table := New(0), newTable()
	c.Attach(table)
	v := table.View()
	table.Load("k", first)
	table.Write(Handle{}, "k", second, 1, 1)
	table.Write(Handle{}, "k", third, 2, 2)
	if got := v.Lookup("k"); !proto.Equal(got.Value, first) || got.Wait != nil {
		t.Errorf("a lookup: %v", got)
	}
	read := v.Read("k", &Barrier{})
	if read.Wait == nil {
		t.Error("a read does not wait")
	}
	table.Commit(1)
	select {
	case <-read.Wait:
	default:
		t.Error("the commit did not wake the read")
	}
	if got := v.Lookup("k"); !proto.Equal(got.Value, second) {
		t.Errorf("after the first batch: %v", got.Value)
	}
	if v.Read("k", &Barrier{}).Wait == nil {
		t.Error("a read does not wait for the second batch")
	}
	table.Commit(2)
	if got := v.Read("k", &Barrier{}); !proto.Equal(got.Value, third) || got.Wait != nil {
		t.Errorf("after the second batch: %v", got)
	}
	if !v.StillMissing("other", 0) {
		t.Error("StillMissing is false although nothing was evicted")
	}
	table.Advance(2)
	c.Evict()
	if v.StillMissing("other", 0) {
		t.Error("StillMissing is true after an eviction")
	}
	v.Close()
	if got := v.Read("k", &Barrier{}); !got.Closed || got.Value != nil {
		t.Errorf("after Close: %v", got)
	}
}

// A read waits for the lock and the batches that precede it, but not for their successors, of which there may be no end.
func TestReadWaitsOnlyForEarlierWrites(t *testing.T) {
	table, first, second := newTable(), txn.ID{1}, txn.ID{2}
	table.Load("k", instance(1))
	table.AddIntent("k", first)
	var b Barrier
	mustWait := func(reason string) {
		t.Helper()
		if got := table.View().Read("k", &b); got.Wait == nil {
			t.Fatalf("the read does not wait for %s: %+v", reason, got)
		}
	}
	mustWait("the lock")
	table.RemoveIntent("k", second)
	mustWait("the lock after another transaction's marker")
	table.Write(Handle{}, "k", instance(2), 1, 1)
	table.RemoveIntent("k", first)
	table.AddIntent("k", second)
	mustWait("the batch that applies the marker")
	table.Write(Handle{}, "k", instance(3), 2, 2)
	table.Commit(1)
	if got := table.View().Read("k", &b); got.Wait != nil || !proto.Equal(got.Value, instance(2)) {
		t.Errorf("behind a later lock and a later batch: %+v", got)
	}
}

func TestFencedOwnerMayWriteBelowAppliedOffset(t *testing.T) {
	table := newTable()
	table.Advance(9)
	if v := invariant.Catch(func() { table.Write(Handle{}, "a", instance(1), 2, 0) }); v != nil {
		t.Error(v)
	}
}
