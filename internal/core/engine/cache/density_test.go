package cache

import (
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

func numberedKey(n int) string { return fmt.Sprintf("%05d", n) }

// rowBytes returns the size of n of the instances that these tests use.
func rowBytes(n int) int64 { return int64(n) * SizeOf(numberedKey(0), instance(1)) }

// preloadedTable attaches a table of a new Concern, and preloads as many of its rows as it finds room for.
func preloadedTable(c *Cache, rows int) *Table {
	t := NewTable(logrecord.TopicPartition{Topic: fmt.Sprint(len(c.tables))})
	c.Attach(t)
	fill(t, rows)
	return t
}

func fill(t *Table, rows int) {
	for n := range rows {
		if key := numberedKey(n); !t.Has(key) && t.MakeRoom(rowBytes(1)) {
			t.Preload(key, instance(1))
		}
	}
	t.View().SetPreloaded(true)
}

// run gets the instances with the given numbers in one run, and loads those that are missing.
func run(t *Table, numbers ...int) {
	t.cache.BeginRun()
	for _, n := range numbers {
		if !t.Has(numberedKey(n)) {
			t.Load(numberedKey(n), instance(1))
		}
		t.Get(numberedKey(n))
	}
	t.cache.Evict()
}

func TestTablesWithoutTrafficGetEqualShares(t *testing.T) {
	c := New(rowBytes(1100))
	first, small, last := preloadedTable(c, 2000), preloadedTable(c, 100), preloadedTable(c, 2000)
	if small.Len() != 100 || first.Len() < 499 || last.Len() < 499 || c.Bytes() > c.limit {
		t.Errorf("the tables have %d, %d and %d instances, want 500, 100 and 500", first.Len(), small.Len(), last.Len())
	}
}

func TestEvictionSparesUnusedRowsOfBusyTable(t *testing.T) {
	for name, use := range map[string]func(*Table){
		"runs":         func(busy *Table) { run(busy, 0) },
		"direct reads": func(busy *Table) { busy.View().CountUse() },
	} {
		c := New(rowBytes(1000))
		busy, idle := preloadedTable(c, 500), preloadedTable(c, 500)
		for n := range 300 {
			use(busy)
			if n%10 == 0 { // as many instances as in the other table, but fewer runs
				run(idle, n+500, n+501, n+502, n+503, n+504, n+505, n+506, n+507, n+508, n+509)
			}
		}
		if busy.Len() < 490 {
			t.Errorf("%s: the busy table has kept %d of 500 instances", name, busy.Len())
		}
	}
}

func TestRefillFollowsTraffic(t *testing.T) {
	c := New(rowBytes(1000))
	a, b := preloadedTable(c, 800), preloadedTable(c, 800)
	for _, phase := range []struct{ busy, idle *Table }{{b, a}, {a, b}} {
		for range 20 * maxMeanUses {
			run(phase.busy, 0)
		}
		if !phase.busy.View().Preloaded() {
			t.Error("a table without a miss asks for a refill")
		}
		run(phase.busy, 799)
		if phase.busy.View().Preloaded() || !phase.idle.View().Preloaded() {
			t.Fatal("the busy table must ask for a refill after a miss, and the idle one must not")
		}
		fill(phase.busy, 800)
		if phase.busy.Len() != 800 || c.Bytes() > c.limit {
			t.Errorf("the busy table has %d of 800 instances, and the cache %d of %d bytes", phase.busy.Len(), c.Bytes(), c.limit)
		}
	}
}

func TestPreloadDisplacesNoUsedInstance(t *testing.T) {
	c := New(rowBytes(1000))
	used := preloadedTable(c, 1000)
	for n := range 900 {
		used.Get(numberedKey(n))
	}
	if late := preloadedTable(c, 1000); used.Len() != 900 || late.Len() != 100 {
		t.Errorf("the tables have %d and %d instances, want 900 and 100", used.Len(), late.Len())
	}
}

func TestMakeRoomSkipsATableThatDirectReadsHaveUsed(t *testing.T) {
	c := New(rowBytes(100))
	read, unused := preloadedTable(c, 60), preloadedTable(c, 40)
	for n := range 60 {
		read.View().Read(numberedKey(n), &Barrier{})
	}
	if late := preloadedTable(c, 1); late.Len() != 1 || read.Len() != 60 || unused.Len() != 39 {
		t.Errorf("the tables have %d, %d and %d instances, want 60, 39 and 1", read.Len(), unused.Len(), late.Len())
	}
}
