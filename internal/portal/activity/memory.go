package activity

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// memory is the journal's index of transactions. It is not safe for concurrent use.
type memory struct {
	max     int
	entries map[txn.ID]*entry
	// sorted caches the entries, newest first. It is nil when it must be rebuilt.
	sorted  []*entry
	layout  *txnlog.Layout
	decoder *txnlog.Decoder
	rates   *rates
	// before is the start of the period for which all responses have been read. A transaction that
	// was submitted earlier, and has neither a response nor a live state record, may have finished
	// without being observed.
	before time.Time
	// newestEvicted is the submit time of the newest evicted transaction.
	newestEvicted time.Time
	// evicted holds the IDs of recently evicted finished transactions, so that a late record does not
	// make one appear to be running again.
	evicted      map[txn.ID]bool
	evictedOrder []txn.ID
	// nextOffset is the next offset of each partition.
	nextOffset map[record.TopicPartition]int64
	// cut marks the response partitions whose older records were skipped because of MaxRecords. A
	// partition is unmarked when its first response is read.
	cut   map[record.TopicPartition]bool
	words map[string]string
	// watchers are notified of every change.
	watchers map[*watcher]bool
}

func newMemory(layout *txnlog.Layout, limit int, since time.Time, cut map[record.TopicPartition]bool) *memory {
	return &memory{
		max: limit, entries: map[txn.ID]*entry{}, layout: layout, decoder: txnlog.NewDecoder(layout), rates: newRates(), before: since,
		evicted: map[txn.ID]bool{}, nextOffset: map[record.TopicPartition]int64{}, cut: cut, words: map[string]string{}, watchers: map[*watcher]bool{},
	}
}

// intern returns a shared copy of s, so that entries do not store the same name repeatedly.
func (m *memory) intern(s string) string {
	if known, ok := m.words[s]; ok {
		return known
	}
	if len(m.words) > 10_000 { // Concerns and commands have far fewer names than this
		return s
	}
	m.words[s] = s
	return s
}

// take applies a record to the index. Duplicates are ignored.
func (m *memory) take(r record.Record) {
	tp := txnlog.LocationOf(&r).TopicPartition
	if r.Offset < m.nextOffset[tp] {
		return
	}
	m.nextOffset[tp] = r.Next()
	m.decoder.Decode(&r, func(in *txnlog.Entry) {
		m.count(in)
		if e := m.entryFor(in); e != nil {
			// Remember the record's location, so that a trace can reread it. If the entry only says that a wait
			// (such as a lock) has ended, do so only if the record is a tombstone.
			if in.Released == nil || len(r.Value) == 0 {
				e.addPlace(in.Location)
			}
			m.apply(e, in)
		}
	})
}

// count adds a log entry to the throughput counters. If the entry is the first response read from a partition
// whose older responses were skipped, count also advances m.before, the time from which all responses have been
// read, to the time of that response.
func (m *memory) count(in *txnlog.Entry) {
	switch topic := m.layout.Topic(in.Topic); {
	case topic.Kind == txnlog.KindProcess:
		m.rates.processed(topic.Concern, in.Partition, in.Time)
	case in.Change != nil:
		m.rates.change(topic.Concern, in.Partition, in.Time)
	case in.Response != nil:
		m.rates.response(in.Response.GetError() == nil, in.Time)
		if m.cut[in.TopicPartition] && in.Time.After(m.before) {
			m.before = in.Time
		}
		delete(m.cut, in.TopicPartition)
	}
}

// entryFor returns the index entry for the transaction that a log entry belongs to. It creates the
// index entry if the log entry proves that the transaction exists, unless the transaction has ended
// and was evicted. Otherwise it returns nil.
func (m *memory) entryFor(in *txnlog.Entry) *entry {
	if e := m.entries[in.ID]; e != nil {
		return e
	}
	if in.ID == (txn.ID{}) || in.Broadcast || in.Released != nil || m.evicted[in.ID] {
		return nil
	}
	e := &entry{Transaction: txnlog.Transaction{ID: in.ID}, submitted: in.ID.Time(), incomplete: !in.ID.Time().After(m.newestEvicted)}
	m.entries[in.ID], m.sorted = e, nil
	m.forget()
	return e
}

// apply updates e with a log entry. It removes the payloads and results from the log entry, so that
// e does not retain them.
func (m *memory) apply(e *entry, in *txnlog.Entry) {
	switch {
	case in.Visit != nil:
		m.visit(e, in.Visit)
	case in.Response != nil:
		calls, _ := protocol.ResponseCalls(nil, in.Response) // the entry is useful without them
		m.setCalls(e, calls, true)
		e.function = cmp.Or(e.function, m.intern(in.Response.GetFunction()))
		in.Response.Value, in.Response.Calls, in.Response.Txn = nil, nil, nil
	case in.Released != nil:
		e.resumed = e.resumed || in.Time.After(m.before)
	}
	if in.Wait != nil {
		if lock := in.Wait.Record.GetLock(); lock != nil && !e.seen {
			m.submitted(e, lock.GetSubmitTimeMs())
		}
		in.Wait.Record = nil
	}
	e.Apply(in)
	m.mark(e)
}

// visit fills in e from the transaction that v carries.
func (m *memory) visit(e *entry, v *rkcyv1.Visit) {
	t := v.GetTxn()
	if m.setCalls(e, slices.Concat(v.GetSaga().GetSteps(), v.GetSteps()), false); e.seen {
		return
	}
	if !e.called {
		m.setSteps(e, protocol.Named(t, nil))
	}
	e.seen, e.saga, e.function = true, protocol.IsSaga(t), m.intern(t.GetCall().GetFunction())
	e.request, e.caller = m.intern(t.GetRequest()), m.intern(t.GetCaller())
	m.submitted(e, t.GetSubmitTimeMs())
}

// setCalls sets e's steps from the calls in a visit or a response. Records arrive in any order, so the calls of a
// visit apply only if there are more of them than e has, and the transaction has not ended.
func (m *memory) setCalls(e *entry, calls []*rkcyv1.Step, response bool) {
	calls = protocol.Named(nil, calls)
	if len(calls) > 0 && (!e.called || !e.Ended() && (response || len(calls) > e.stepCount)) {
		e.called = true
		m.setSteps(e, calls)
	}
}

func (m *memory) setSteps(e *entry, steps []*rkcyv1.Step) {
	n := min(len(steps), maxSteps)
	e.stepCount, e.steps = len(steps), make([]step, n)
	for i, s := range steps[:n] {
		e.steps[i] = step{concern: m.intern(s.GetConcern()), command: m.intern(s.GetCommand()), key: s.GetKey()}
	}
}

func (m *memory) submitted(e *entry, ms int64) {
	if at := time.UnixMilli(ms); !at.Equal(e.submitted) {
		e.submitted, m.sorted = at, nil
	}
}

// lost reports whether a transaction has probably finished, but its response was missed because it
// precedes the range that was read.
func (m *memory) lost(e *entry) bool {
	return e.Outcome.Response == nil && e.submitted.Before(m.before) && len(e.Waits) == 0 && !e.resumed
}

// stateOf returns the state of a transaction. It returns txnlog.StateUnknown if the transaction has probably
// finished, but its response is older than the range that was read; see memory.lost.
func (m *memory) stateOf(e *entry) string {
	if m.lost(e) {
		return txnlog.StateUnknown
	}
	return e.State()
}

// forget evicts entries once their number exceeds m.max (Config.MaxTransactions) by 10%, until it is back at that
// limit. It evicts the oldest finished entries first, and then the oldest of any state.
func (m *memory) forget() {
	if len(m.entries) <= m.max+m.max/10 {
		return
	}
	all := m.all()
	for _, anyState := range []bool{false, true} {
		for i := len(all) - 1; i >= 0 && len(m.entries) > m.max; i-- {
			e := all[i]
			if m.entries[e.ID] == nil || !anyState && !e.Ended() && !m.lost(e) {
				continue
			}
			delete(m.entries, e.ID)
			if e.Ended() {
				m.leave(e.ID)
			}
			if e.submitted.After(m.newestEvicted) {
				m.newestEvicted = e.submitted
			}
		}
	}
	m.sorted = nil
}

// leave records the ID of an evicted, finished transaction in m.evicted.
func (m *memory) leave(id txn.ID) {
	if len(m.evictedOrder) >= 10*m.max {
		delete(m.evicted, m.evictedOrder[0])
		m.evictedOrder = m.evictedOrder[1:]
	}
	m.evicted[id] = true
	m.evictedOrder = append(m.evictedOrder, id)
}

// all returns the entries, newest first. The caller must not modify the slice.
func (m *memory) all() []*entry {
	if m.sorted == nil {
		m.sorted = make([]*entry, 0, len(m.entries))
		for _, e := range m.entries {
			m.sorted = append(m.sorted, e)
		}
		slices.SortFunc(m.sorted, newestFirst)
	}
	return m.sorted
}

func newestFirst(a, b *entry) int {
	if c := b.submitted.Compare(a.submitted); c != 0 {
		return c
	}
	return bytes.Compare(b.ID[:], a.ID[:])
}
