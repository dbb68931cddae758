package cache

import (
	"sync"
	"sync/atomic"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// View serves direct reads of a partition: it exposes the committed value of each cached instance.
// It is safe for concurrent use.
//
// A view hides uncommitted changes, but tracks which instances have them, so that a read
// can wait for those that a client may have seen. Changes and write intents are recorded before their batch
// is appended to the journal, and thus before any client can learn of them.
type View struct {
	// uses counts the recent runs and direct reads that have used the table; see Table.density.
	uses      atomic.Int64
	preloaded atomic.Bool

	// mu guards the remaining fields.
	mu sync.Mutex
	// table is nil once the view is closed. The table reads its own fields without the lock, because it is the only
	// writer.
	table *Table
	// intents maps the key of an instance to the holder of its exclusive lock.
	intents map[string]txn.ID
	// version increases when an instance leaves the view.
	version uint64
	// changed is closed at the next commit or removal of an intent. It is nil if no reader waits.
	changed chan struct{}
}

// A Barrier is the progress of one read. It records the writes that were under way when the read began. Later ones are
// concurrent with the read, which would never end on a busy instance if it waited for them too. The zero value belongs to a
// read that has not begun.
type Barrier struct {
	stage barrierStage
	// holder has the exclusive lock that the read waits for, and batch is the last one whose commit it waits for.
	holder txn.ID
	batch  uint64
}

type barrierStage uint8

const (
	notBegun barrierStage = iota
	behindLock
	behindBatch
)

// Result is the result of a lookup in a View.
type Result struct {
	// Value is a copy of the committed instance, or nil if the reader has to query the database.
	Value *rkcyv1.Instance
	// Absent is set if Value is nil, but the filter proves that the instance does not exist. No query is then needed.
	Absent bool
	// Wait is not nil if a write that the read must see is not committed yet. No other field is then set. Repeat the read
	// when it is closed.
	Wait <-chan struct{}
	// Closed is set if the worker no longer serves the partition.
	Closed bool
	// Version is the view's version at the time of the lookup. Pass it to StillMissing.
	Version uint64
}

func newView(t *Table) *View {
	return &View{table: t, intents: map[string]txn.ID{}}
}

// Lookup returns the committed value of an instance, whatever is about to change it.
func (v *View) Lookup(key string) Result {
	v.mu.Lock()
	defer v.mu.Unlock()
	committed, _ := v.committed(key)
	return v.result(key, committed)
}

// Read is like Lookup, but its result reflects every write that any client can have seen before the first call with b.
// Until it can, it sets Result.Wait.
func (v *View) Read(key string, b *Barrier) Result {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.table == nil {
		return v.result(key, nil)
	}
	// The holder of an exclusive lock may have committed and responded, while its marker is still in transit.
	holder, locked := v.intents[key]
	if locked && b.stage == notBegun {
		b.stage = behindLock
		b.holder = holder
	}
	if locked && b.stage == behindLock && holder == b.holder {
		return v.wait()
	}
	// A batch responds before the table learns of its commit. The batch is chosen only now, because a marker turns its
	// intent into an uncommitted change.
	committed, pending := v.committed(key)
	if pending != nil && b.stage != behindBatch {
		b.stage = behindBatch
		b.batch = v.table.writes[len(v.table.writes)-1].batch
	}
	if pending != nil && pending.batch <= b.batch {
		return v.wait()
	}
	if committed != nil { // only the engine's goroutine may reorder the entries; see Table.promoteIfRead
		v.table.entries.at(v.table.find(key)).read = true
	}
	return v.result(key, committed)
}

// result returns the Result for the committed state of an instance, which may be nil. The caller holds mu.
func (v *View) result(key string, committed item) Result {
	r := Result{Value: committed.proto(), Version: v.version, Closed: v.table == nil}
	r.Absent = committed == nil && !r.Closed && v.table.IsAbsent(key)
	return r
}

// wait returns the Result of a read that has to wait. The caller holds mu.
func (v *View) wait() Result {
	if v.changed == nil {
		v.changed = make(chan struct{})
	}
	return Result{Wait: v.changed}
}

// committed returns the committed state of an instance and its oldest uncommitted change. Either can be nil. The caller
// holds mu.
func (v *View) committed(key string) (_ item, pending *write) {
	t := v.table
	if t == nil {
		return nil, nil
	}
	id := t.find(key)
	switch e := t.entries.at(id); {
	case id == none:
	case e.pending != 0: // the current state is not in the journal yet, and may never be
		pending = &t.writes[e.pending-1]
		return pending.before, pending
	case e.visible:
		return t.arena.item(e.at), nil
	}
	return nil, nil
}

// StillMissing reports whether an instance has stayed out of the view since the lookup that returned
// version. If so, a row that was read after that lookup is still current.
func (v *View) StillMissing(key string, version uint64) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	committed, _ := v.committed(key)
	// The version is per table, so any eviction counts. A version per key would have to outlive its instance.
	return committed == nil && v.version == version && v.table != nil
}

// CountUse records a use of the table. Call it once for each direct read, so that a table that is only read keeps its
// share of the cache.
func (v *View) CountUse() { v.uses.Add(1) }

// Preloaded reports whether the table has been preloaded as far as it fits. The cache resets that if the table deserves
// more room.
func (v *View) Preloaded() bool { return v.preloaded.Load() }

// SetPreloaded sets the result of Preloaded.
func (v *View) SetPreloaded(preloaded bool) { v.preloaded.Store(preloaded) }

// Close wakes all waiting readers, and makes later lookups report Result.Closed.
func (v *View) Close() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.table = nil
	v.wake()
}

// Closed reports whether Close was called.
func (v *View) Closed() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.table == nil
}

func (v *View) addIntent(key string, holder txn.ID) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.intents[key] = holder
}

func (v *View) removeIntent(key string, holder txn.ID) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if current, locked := v.intents[key]; locked && current == holder { // a shared lock has no intent
		delete(v.intents, key)
		v.wake()
	}
}

// wake releases waiting readers. The caller holds mu.
func (v *View) wake() {
	if v.changed != nil {
		close(v.changed)
		v.changed = nil
	}
}
