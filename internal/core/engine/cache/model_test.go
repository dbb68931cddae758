package cache

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"runtime"
	"runtime/metrics"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// modelEntry is what a table must know about an instance.
type modelEntry struct {
	// place is the last change that has not overwritten one of the same batch.
	place              uint64
	current, committed *rkcyv1.Instance
	// pending lists the uncommitted states with their batches.
	pending []modelWrite
	// change is the sequence number of the last change if the database lacks it, and otherwise 0.
	change uint64
	used   int
}

type modelWrite struct {
	batch uint64
	after *rkcyv1.Instance
}

type modelTable struct {
	*Table
	handles          map[string]Handle
	entries          map[string]*modelEntry
	locked, retained map[string]bool
	changes          uint64
}

// model applies each operation to a Cache and to maps.
type model struct {
	*testing.T
	rng    *rand.Rand
	cache  *Cache
	tables []*modelTable
	clock  int
	// The batches from committed to batch are uncommitted.
	committed, batch uint64
}

func (m *model) instance() *rkcyv1.Instance {
	if m.rng.IntN(10) == 0 {
		return &rkcyv1.Instance{DeletedVersion: m.rng.Uint64N(3)}
	}
	size := m.rng.IntN(200)
	if m.rng.IntN(200) == 0 {
		size = m.rng.IntN(3 * largeBytes)
	}
	return &rkcyv1.Instance{
		Value: bytes.Repeat([]byte{byte(m.rng.Uint32())}, size), Version: 1 + m.rng.Uint64N(1000),
	}
}

func (m *model) touch(e *modelEntry) {
	if e != nil {
		m.clock++
		e.used = m.clock
	}
}

// use applies a random operation to one instance.
func (m *model) use(t *modelTable, key string) {
	e := t.entries[key]
	switch op := m.rng.IntN(20); {
	case op < 8:
		if e == nil {
			e = &modelEntry{}
			t.entries[key] = e
		}
		t.changes++
		e.current, e.change = m.instance(), t.changes
		e.pending = append(e.pending, modelWrite{m.batch, e.current})
		writes := len(t.writes)
		t.Write(t.handles[key], key, e.current, t.changes, m.batch)
		if overwritten := len(t.writes) == writes; !overwritten {
			e.place = t.changes
		}
	case op < 16 && e == nil:
		e = &modelEntry{current: m.instance()}
		if e.current.GetVersion() > 0 {
			e.committed = e.current
		}
		t.entries[key] = e
		t.Load(key, e.current)
		m.touch(e)
	case op < 18:
		got, handle := t.Get(key)
		if ok := handle.Found(); ok != (e != nil) || ok && !proto.Equal(got.Proto(), e.current) {
			m.Fatalf("Get(%q) = %v, %t, want %v", key, got, ok, e)
		}
		t.handles[key] = handle // it must stay safe to use, whatever happens to the table
		m.touch(e)
	case op == 18 && t.locked[key]:
		t.Unpin(key)
		delete(t.locked, key)
		m.touch(e)
	case op == 18:
		t.Pin(key)
		t.locked[key] = true
	case t.retained[key]:
		t.Release(key)
		delete(t.retained, key)
	default:
		t.Retain(key)
		t.retained[key] = true
	}
}

func (m *model) commit() {
	for _, t := range m.tables {
		t.Commit(m.committed)
		for _, e := range t.entries {
			for len(e.pending) > 0 && e.pending[0].batch == m.committed {
				e.committed, e.pending = e.pending[0].after, e.pending[1:]
			}
		}
	}
	m.committed++
}

func (m *model) advance(t *modelTable, applied uint64) {
	t.Advance(applied)
	for _, e := range slices.SortedFunc(maps.Values(t.entries), func(a, b *modelEntry) int { return int(a.place) - int(b.place) }) {
		if e.change > applied {
			return
		}
		if e.change != 0 {
			e.change = 0
			m.touch(e)
		}
	}
}

func (m *model) evict(limit int64) {
	type victim struct {
		*modelEntry
		table *modelTable
		key   string
	}
	var victims []victim
	total := m.cache.Bytes() // check has verified it
	for _, t := range m.tables {
		for key, e := range t.entries {
			if e.change == 0 && len(e.pending) == 0 && !t.locked[key] && !t.retained[key] {
				victims = append(victims, victim{e, t, key})
			}
		}
	}
	slices.SortFunc(victims, func(a, b victim) int { return a.used - b.used })
	full := total > limit
	m.cache.limit = limit
	m.cache.Evict()
	// The model leaves it to the cache to choose the tables, and checks the order within each.
	spared := map[*modelTable]bool{}
	var largest int64
	for _, v := range victims {
		exists := v.current.GetVersion() > 0
		if full && !exists || exists && !spared[v.table] && !v.table.Has(v.key) {
			total -= SizeOf(v.key, v.current)
			delete(v.table.entries, v.key)
			if exists {
				largest = max(largest, SizeOf(v.key, v.current))
			}
		} else if exists {
			spared[v.table] = true
		}
	}
	if total > limit && len(spared) > 0 || largest > 0 && total+largest <= limit {
		m.Fatalf("eviction has left %d bytes, with a limit of %d", total, limit)
	}
}

func (m *model) check() {
	var want usage
	for _, t := range m.tables {
		unflushed := 0
		for key, e := range t.entries {
			got, waits := t.View().Lookup(key), t.View().Read(key, &Barrier{}).Wait != nil
			if !same(t.Peek(key), e.current) || !same(got.Value, e.committed) || waits != (len(e.pending) > 0) {
				m.Fatalf("%q is %v and %+v in the view, want %+v", key, t.Peek(key), got, e)
			}
			t.Table.entries.at(t.find(key)).read = false // the check must not change the order of eviction
			size := SizeOf(key, e.current)
			want.bytes += size
			if e.change > 0 || t.locked[key] {
				want.pinnedBytes += size
			}
			if e.change > 0 {
				unflushed++
			}
		}
		if t.Len() != len(t.entries) || t.Unflushed() != unflushed {
			m.Fatalf("%d instances and %d unflushed, want %d and %d", t.Len(), t.Unflushed(), len(t.entries), unflushed)
		}
		if got := t.footprint(); got > t.bytes+3*maxBlockBytes+3*chunkEntries*entryBytes {
			m.Fatalf("instances of %d bytes take %d", t.bytes, got)
		}
	}
	if m.cache.usage != want {
		m.Fatalf("usage %+v, want %+v", m.cache.usage, want)
	}
}

func same(a, b *rkcyv1.Instance) bool {
	return (a == nil) == (b == nil) && bytes.Equal(a.GetValue(), b.GetValue()) && a.GetVersion() == b.GetVersion() &&
		a.GetDeletedVersion() == b.GetDeletedVersion()
}

// footprint returns the size of the table's blocks, entries and buckets.
func (t *Table) footprint() int64 {
	n := 4 * len(t.entries.buckets)
	for _, b := range t.arena.blocks {
		n += cap(b.items)
	}
	for _, chunk := range t.entries.chunks {
		n += cap(chunk) * int(reflect.TypeFor[entry]().Size())
	}
	return int64(n)
}

func TestCacheMatchesModel(t *testing.T) {
	for seed, keys := range []int{3, 40, 500, 12_000, 12_000} {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := &model{T: t, rng: rand.New(rand.NewPCG(uint64(seed), 0)), cache: New(0)}
			for range 2 {
				table := &modelTable{newTable(), map[string]Handle{}, map[string]*modelEntry{}, map[string]bool{}, map[string]bool{}, 0}
				m.tables = append(m.tables, table)
				m.cache.Attach(table.Table)
			}
			for range min(40+4000/keys, 600) {
				table := m.tables[m.rng.IntN(2)]
				for range m.rng.IntN(min(3*keys, 4000)) {
					m.use(table, strconv.Itoa(m.rng.IntN(keys)))
				}
				m.batch += m.rng.Uint64N(2)
				for m.batch-m.committed > m.rng.Uint64N(3) {
					m.commit()
				}
				m.advance(table, table.changes-m.rng.Uint64N(table.changes/8+1))
				m.check()
				if m.rng.IntN(4) == 0 {
					m.evict(m.rng.Int64N(m.cache.Bytes() + 100))
					m.check()
				}
			}
		})
	}
}

// A reader sees whole committed values while the table grows, shrinks and moves its items.
func TestViewIsSafeDuringCompaction(t *testing.T) {
	c, table := New(math.MaxInt64), newTable()
	c.Attach(table)
	var committed atomic.Uint64
	var stop atomic.Bool
	var reader sync.WaitGroup
	const keys, batches = 3000, 12
	reader.Go(func() {
		for i := 0; !stop.Load(); i++ {
			least := committed.Load()
			got := table.View().Lookup(strconv.Itoa(i % keys)).Value
			if v := got.GetVersion(); got != nil &&
				(v < least || v > committed.Load()+1 || !bytes.Equal(got.GetValue(), bytes.Repeat([]byte{byte(v)}, 50))) {
				t.Errorf("read %v after batch %d", got, least)
				return
			}
		}
	})
	for batch, number := uint64(1), uint64(0); batch <= batches; batch++ {
		for _, i := range rand.Perm(keys) {
			number++
			instance := &rkcyv1.Instance{Value: bytes.Repeat([]byte{byte(batch)}, 50), Version: batch}
			table.Write(Handle{}, strconv.Itoa(i), instance, number, batch)
		}
		table.Commit(batch)
		committed.Store(batch)
		table.Advance(number)
		c.limit = c.Bytes() / int64(1+batch%2*3)
		c.Evict()
	}
	stop.Store(true)
	reader.Wait()
}

func TestGetAndWriteDoNotAllocate(t *testing.T) {
	table, keys, number := newTable(), make([]string, 1000), uint64(0)
	for i := range keys {
		keys[i] = fmt.Sprintf("%040d", i)
		table.Load(keys[i], instance(1))
	}
	in := instance(1)
	perBatch := testing.AllocsPerRun(20, func() {
		batch := number
		for _, key := range keys {
			table.Get(key)
			number++
			table.Write(Handle{}, key, in, number, batch)
		}
		table.Commit(batch)
		table.Advance(number)
	})
	if perBatch > 5 { // blocks
		t.Errorf("%d reads and writes make %v allocations", len(keys), perBatch)
	}
}

// The heap that a cache takes after random updates is close to its size, and the collector scans almost none of it.
func TestHeapMatchesBytes(t *testing.T) {
	heap := func() (live, scannable int64) {
		runtime.GC()
		samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/heap:bytes"}}
		metrics.Read(samples)
		return int64(samples[0].Value.Uint64()), int64(samples[1].Value.Uint64())
	}
	const keys = 100_000
	liveBefore, scannableBefore := heap()
	table, in := newTable(), instance(1)
	for n := uint64(1); n < 4*keys; n++ {
		table.Write(Handle{}, strconv.Itoa(rand.IntN(keys)), in, n, n)
		table.Commit(n)
	}
	live, scannable := heap()
	size, _ := table.Size()
	live -= liveBefore
	if live > size+size/50 || live < size*8/10 {
		t.Errorf("instances of %d bytes take %d bytes of the heap", size, live)
	}
	scannable -= scannableBefore
	if scannable > size/100 {
		t.Errorf("the collector scans %d of %d bytes", scannable, size)
	}
	t.Logf("%d instances: size %d, heap %d, scanned %d", table.Len(), size, live, scannable)
}
