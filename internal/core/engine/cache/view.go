package cache

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// MaxSession is the maximum number of transaction ids in a session: the list of its own recent
	// transactions that a client sends with a direct read, so that the read waits for their writes.
	MaxSession = 64
	// sessionSpan is the longest expected delay between a transaction's response and the arrival of its
	// marker. If the ids in a full session span at least this long, Lookup assumes that older transactions,
	// which the session no longer lists, have no write intents left.
	sessionSpan = time.Minute
)

// View serves direct reads of a partition: it exposes the committed value of each cached instance.
// It is safe for concurrent use.
//
// A view hides uncommitted changes, but tracks which instances have them, so that a session read
// can wait for the client's own writes. Changes and write intents are recorded before their batch
// is appended to the journal, and thus before any client can learn of them.
type View struct {
	// uses counts the recent runs and direct reads that have used the table; see Table.density.
	uses      atomic.Int64
	preloaded atomic.Bool

	// mu guards the remaining fields.
	mu sync.Mutex
	// table is nil once the view is closed. The table reads its own fields without the lock, because it is the only
	// writer.
	table   *Table
	intents map[intent]struct{}
	// intentCounts maps an instance key to its number of write intents.
	intentCounts map[string]int
	// version increases when an instance leaves the view.
	version uint64
	// changed is closed at the next commit or removal of an intent. It is nil if no reader waits.
	changed chan struct{}
}

type intent struct {
	key string
	id  txn.ID
}

// Result is the result of a lookup in a View.
type Result struct {
	// Value is a copy of the committed instance, or nil if the reader has to query the database.
	Value *rkcyv1.Instance
	// Absent is set if Value is nil, but the filter proves that the instance does not exist. No query is then needed.
	Absent bool
	// Wait is not nil if a write that the session must see is not committed yet. Repeat the lookup
	// when it is closed.
	Wait <-chan struct{}
	// Uncertain is true if the instance has a write intent that may belong to one of the client's
	// transactions, whose id was dropped from the session because the session was full.
	Uncertain bool
	// Closed is set if the worker no longer serves the partition.
	Closed bool
	// Version is the view's version at the time of the lookup. Pass it to StillMissing.
	Version uint64
}

func newView(t *Table) *View {
	return &View{table: t, intents: map[intent]struct{}{}, intentCounts: map[string]int{}}
}

// Lookup returns the committed value of an instance. For a session read, it also sets Result.Wait
// if the instance has an uncommitted change, or a write intent of one of the listed transactions.
func (v *View) Lookup(key string, session bool, after []txn.ID) Result {
	v.mu.Lock()
	defer v.mu.Unlock()
	committed, pending := v.committed(key)
	r := Result{Value: committed.proto(), Version: v.version, Closed: v.table == nil}
	r.Absent = committed == nil && !r.Closed && v.table.IsAbsent(key)
	if !session || r.Closed { // an eventual read takes the committed value, whatever is about to change it
		return r
	}
	// A transaction that the client has seen commit may still hold its lock here, because its marker is in transit.
	for i := 0; i < len(after) && !pending; i++ {
		_, pending = v.intents[intent{key, after[i]}]
	}
	if pending {
		if v.changed == nil {
			v.changed = make(chan struct{})
		}
		r.Wait = v.changed
	}
	// A full session may have dropped the id of the transaction that holds the intent. Waiting is no option, because it
	// may as well be another client's undecided transaction.
	mayBeOwn := !pending && len(after) == MaxSession && v.intentCounts[key] > 0
	r.Uncertain = mayBeOwn && span(after) < sessionSpan
	return r
}

// committed returns the committed state of an instance, or nil, and reports whether the instance has an uncommitted
// change. The caller holds mu.
func (v *View) committed(key string) (_ item, pending bool) {
	t := v.table
	if t == nil {
		return nil, false
	}
	id := t.find(key)
	switch e := t.entries.at(id); {
	case id == none:
	case e.pending != 0: // the current state is not in the journal yet, and may never be
		return t.writes[e.pending-1].before, true
	case e.visible:
		return t.arena.item(e.at), false
	}
	return nil, false
}

// span returns the time between the oldest and the newest of the transactions, according to the
// timestamps in their ids.
func span(ids []txn.ID) time.Duration {
	byTime := func(a, b txn.ID) int { return a.Time().Compare(b.Time()) }
	return slices.MaxFunc(ids, byTime).Time().Sub(slices.MinFunc(ids, byTime).Time())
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

func (v *View) addIntent(i intent) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, known := v.intents[i]; !known { // a lock is saved again whenever its intent changes
		v.intents[i] = struct{}{}
		v.intentCounts[i.key]++
	}
}

func (v *View) removeIntent(i intent) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, known := v.intents[i]; !known { // a shared lock has none
		return
	}
	delete(v.intents, i)
	v.intentCounts[i.key]--
	if v.intentCounts[i.key] == 0 {
		delete(v.intentCounts, i.key)
	}
	v.wake()
}

// wake releases waiting readers. The caller holds mu.
func (v *View) wake() {
	if v.changed != nil {
		close(v.changed)
		v.changed = nil
	}
}
