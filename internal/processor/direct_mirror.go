package processor

import (
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// mirror is what direct reads see of a partition: the committed value of each
// instance in the cache. The engine's goroutine writes it, any other may read.
// Values are never changed in place.
//
// What the engine has built and not committed is not visible, but it is
// known: an entry names the last such batch that changed it, and holds has the
// transactions that may write an instance. Both are noted before the batch is written to the
// journal, so before anybody can have seen its effects.
type mirror struct {
	mu sync.Mutex
	// entries is the map of the partition's instances; nil once the mirror is closed. The engine reads it
	// without the lock, since nobody else writes it.
	entries map[string]*entry
	holds   map[mirrorHold]struct{}
	// held counts the holds of an instance.
	held map[string]int
	// removed counts instances that left the cache, or that other programs have changed.
	removed uint64
	changed chan struct{} // closed when the above change; nil if nobody waits
}

// mirrored is the part of an entry that the mirror's lock guards.
type mirrored struct {
	committed *rkcyv1.Instance // nil: direct reads ask the database
	// awaits is 1 + the number of the last batch that changed it, until that is committed; else 0.
	awaits uint64
}

type mirrorHold struct {
	key string
	id  txn.ID
}

func newMirror(entries map[string]*entry) *mirror {
	return &mirror{entries: entries, holds: map[mirrorHold]struct{}{}, held: map[string]int{}}
}

// set notes a committed value; nil if there is none any more.
func (m *mirror) set(en *entry, value *rkcyv1.Instance) {
	m.mu.Lock()
	if value == nil && en.committed != nil {
		m.removed++
	}
	en.committed = value
	m.mu.Unlock()
}

// add puts an entry into the map of its partition.
func (m *mirror) add(en *entry) {
	m.mu.Lock()
	en.part.instances[en.key] = en
	m.mu.Unlock()
}

// remove takes an entry out of the map of its partition.
func (m *mirror) remove(en *entry) {
	m.set(en, nil)
	m.mu.Lock()
	delete(en.part.instances, en.key)
	m.mu.Unlock()
}

// invalidateLoads notes that what reads have loaded meanwhile may not be true any more.
func (m *mirror) invalidateLoads() {
	m.mu.Lock()
	m.removed++
	m.mu.Unlock()
}

// change notes that a batch which is not committed changes an instance.
func (m *mirror) change(en *entry, batch uint64) {
	m.mu.Lock()
	en.awaits = batch + 1
	m.mu.Unlock()
}

// hold notes that a transaction may write an instance.
func (m *mirror) hold(key string, id txn.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, again := m.holds[mirrorHold{key, id}]; !again {
		m.holds[mirrorHold{key, id}] = struct{}{}
		m.held[key]++
	}
}

// release takes a hold back. What the transaction wrote is noted before.
func (m *mirror) release(key string, id txn.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, ok := m.holds[mirrorHold{key, id}]; !ok {
		return
	}
	delete(m.holds, mirrorHold{key, id})
	if m.held[key]--; m.held[key] == 0 {
		delete(m.held, key)
	}
	m.wake()
}

// commit makes the changes of a committed batch visible, all at once.
func (m *mirror) commit(batch uint64, changed []*entry, values []*rkcyv1.Instance) {
	if len(changed) == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, en := range changed {
		if en.committed = values[i]; en.awaits == batch+1 {
			en.awaits = 0
		}
	}
	m.wake()
}

// close ends all reads: the partition is not ours any more, or what was built on
// it was dropped.
func (m *mirror) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.entries = nil
	m.wake()
}

func (m *mirror) isClosed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.entries == nil
}

func (m *mirror) wake() {
	if m.changed != nil {
		close(m.changed)
		m.changed = nil
	}
}

// seen is what a look at the mirror found.
type seen struct {
	value *rkcyv1.Instance // nil: not in the cache
	// wait, where not nil, is closed when it is worth to look again: something
	// that the reader may have been told of is not there yet.
	wait <-chan struct{}
	// unsure: a transaction that the reader cannot name may be about to change it.
	unsure  bool
	removed uint64
	closed  bool
}

// look returns the committed value of an instance. A reader of a session waits
// for what is not committed, and for the transactions that it names. One that names
// as many as it can, all of a short time, may have been told of others.
func (m *mirror) look(key string, session bool, after []txn.ID) seen {
	m.mu.Lock()
	defer m.mu.Unlock()
	s, pending := seen{removed: m.removed, closed: m.entries == nil}, false
	if en := m.entries[key]; en != nil {
		s.value, pending = en.committed, en.awaits != 0
	}
	if !session || s.closed {
		return s
	}
	for i := 0; i < len(after) && !pending; i++ {
		_, pending = m.holds[mirrorHold{key, after[i]}]
	}
	if pending {
		if m.changed == nil {
			m.changed = make(chan struct{})
		}
		s.wait = m.changed
	}
	s.unsure = !pending && len(after) == MaxSession && m.held[key] > 0 && within(after, sessionSpan)
	return s
}

// sessionSpan is how long after its answer the marker of a transaction may be on its way.
const sessionSpan = time.Minute

// within reports whether transactions were submitted within a time, by the clocks of edges.
func within(ids []txn.ID, span time.Duration) bool {
	oldest, newest := ids[0].Time(), ids[0].Time()
	for _, id := range ids {
		if at := id.Time(); at.Before(oldest) {
			oldest = at
		} else if at.After(newest) {
			newest = at
		}
	}
	return newest.Sub(oldest) < span
}

// stillMissing reports whether an instance has been out of the cache since a
// look found it missing, so that what the database had then is still true.
func (m *mirror) stillMissing(key string, removed uint64) bool {
	s := m.look(key, false, nil)
	return s.value == nil && s.removed == removed && !s.closed
}

// valuesOf returns what entries hold now.
func valuesOf(changed []*entry) []*rkcyv1.Instance {
	if len(changed) == 0 {
		return nil
	}
	values := make([]*rkcyv1.Instance, len(changed))
	for i, en := range changed {
		values[i] = en.instance
	}
	return values
}
