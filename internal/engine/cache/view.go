package cache

import (
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// MaxSession is the number of transactions that a session can name.
	MaxSession = 64
	// sessionSpan bounds how long after its response the marker of a transaction can arrive.
	sessionSpan = time.Minute
)

// View serves direct reads of a partition: it has the committed value of each cached instance. It is
// safe for concurrent use.
//
// A view hides uncommitted changes, but knows where they are, so that a session can wait for its
// own writes. Changes and write intents are recorded before their batch goes to the journal, and
// so before any client can learn of them.
type View struct {
	mu sync.Mutex
	// entries is the map of the Table, or nil once the view is closed. The table reads the map
	// without the lock, because it is the only writer.
	entries map[string]*entry
	intents map[intent]struct{}
	// intentCounts has the number of write intents by instance key.
	intentCounts map[string]int
	// version increases when an instance leaves the view or another program changes a row.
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
	// Value is the committed instance, or nil if the reader has to query the database.
	Value *rkcyv1.Instance
	// Wait is not nil if a write that the session must see is not committed yet. Repeat the lookup
	// when it is closed.
	Wait <-chan struct{}
	// Uncertain is set if a transaction that the session had no room to name may be about to change
	// the instance.
	Uncertain bool
	// Closed is set if the worker no longer serves the partition.
	Closed bool
	// Version is the argument for StillMissing.
	Version uint64
}

func newView(entries map[string]*entry) *View {
	return &View{entries: entries, intents: map[intent]struct{}{}, intentCounts: map[string]int{}}
}

// Lookup returns the committed value of an instance. With session set, the reader must wait for
// uncommitted changes of the instance, and for write intents of the transactions in after.
func (v *View) Lookup(key string, session bool, after []txn.ID) Result {
	v.mu.Lock()
	defer v.mu.Unlock()
	r, pending := Result{Version: v.version, Closed: v.entries == nil}, false
	if e := v.entries[key]; e != nil {
		r.Value, pending = e.committed, e.pendingBatch != 0
	}
	if !session || r.Closed {
		return r
	}
	for i := 0; i < len(after) && !pending; i++ {
		_, pending = v.intents[intent{key, after[i]}]
	}
	if pending {
		if v.changed == nil {
			v.changed = make(chan struct{})
		}
		r.Wait = v.changed
	}
	r.Uncertain = !pending && len(after) == MaxSession && v.intentCounts[key] > 0 && span(after) < sessionSpan
	return r
}

// span returns the time between the first and the last submission, by the clocks of the edges.
func span(ids []txn.ID) time.Duration {
	oldest, newest := ids[0].Time(), ids[0].Time()
	for _, id := range ids {
		if at := id.Time(); at.Before(oldest) {
			oldest = at
		} else if at.After(newest) {
			newest = at
		}
	}
	return newest.Sub(oldest)
}

// StillMissing reports whether an instance has stayed out of the view since the lookup that returned
// version. If so, a row that was read after that lookup is still current.
func (v *View) StillMissing(key string, version uint64) bool {
	r := v.Lookup(key, false, nil)
	return r.Value == nil && r.Version == version && !r.Closed
}

// Close ends all reads.
func (v *View) Close() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.entries = nil
	v.wake()
}

// Closed reports whether Close was called.
func (v *View) Closed() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.entries == nil
}

// set sets the committed value of an entry. nil sends readers to the database.
func (v *View) set(e *entry, value *rkcyv1.Instance) {
	v.mu.Lock()
	if value == nil && e.committed != nil {
		v.version++
	}
	e.committed = value
	v.mu.Unlock()
}

func (v *View) add(e *entry) {
	v.mu.Lock()
	e.table.entries[e.key] = e
	v.mu.Unlock()
}

func (v *View) remove(e *entry) {
	v.set(e, nil)
	v.mu.Lock()
	delete(e.table.entries, e.key)
	v.mu.Unlock()
}

// invalidate makes StillMissing false for all earlier lookups.
func (v *View) invalidate() {
	v.mu.Lock()
	v.version++
	v.mu.Unlock()
}

func (v *View) setPending(e *entry, batch uint64) {
	v.mu.Lock()
	e.pendingBatch = batch + 1
	v.mu.Unlock()
}

func (v *View) addIntent(i intent) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, known := v.intents[i]; !known {
		v.intents[i] = struct{}{}
		v.intentCounts[i.key]++
	}
}

func (v *View) removeIntent(i intent) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, known := v.intents[i]; !known {
		return
	}
	delete(v.intents, i)
	if v.intentCounts[i.key]--; v.intentCounts[i.key] == 0 {
		delete(v.intentCounts, i.key)
	}
	v.wake()
}

func (v *View) commit(s sealedWrites) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for i, e := range s.entries {
		if e.committed = s.values[i]; e.pendingBatch == s.batch+1 {
			e.pendingBatch = 0
		}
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
