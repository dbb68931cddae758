package activity

import (
	"bytes"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/order"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// liveKey identifies a state record by partition and key.
type liveKey struct {
	tp  record.TopicPartition
	key string
}

// memory is the journal's index of transactions. It is not safe for concurrent use.
type memory struct {
	max     int
	entries map[txn.ID]*entry
	// sorted caches the entries, newest first. It is nil when it must be rebuilt.
	sorted []*entry
	live   map[liveKey]*entry
	// once filters out duplicate records, except in state partitions.
	once order.Once
	// newest filters out superseded records in each state partition.
	newest map[record.TopicPartition]*order.State
	rates  *rates
	// before is the time since which all responses have been read. An older transaction with no
	// response and no live state record may have finished unobserved.
	before time.Time
	// newestEvicted is the submit time of the newest evicted transaction.
	newestEvicted time.Time
	// evicted holds the IDs of recently evicted finished transactions, so that a late record does not
	// make one appear to be running again.
	evicted      map[txn.ID]bool
	evictedOrder []txn.ID
	// nextOffset is the next offset of each partition.
	nextOffset map[record.TopicPartition]int64
	// cut marks the response partitions that were limited to MaxRecords, until their first record
	// is read.
	cut   map[record.TopicPartition]bool
	words map[string]string
	// watchers are notified of every change.
	watchers map[*watcher]bool
}

func newMemory(limit int, since time.Time, cut map[record.TopicPartition]bool) *memory {
	return &memory{
		max: limit, entries: map[txn.ID]*entry{}, live: map[liveKey]*entry{}, newest: map[record.TopicPartition]*order.State{}, rates: newRates(), before: since,
		evicted: map[txn.ID]bool{}, nextOffset: map[record.TopicPartition]int64{}, cut: cut, words: map[string]string{}, watchers: map[*watcher]bool{},
	}
}

// intern interns s.
func (m *memory) intern(s string) string {
	if known, ok := m.words[s]; ok {
		return known
	}
	if len(m.words) > 10_000 { // topics, Concerns and commands have far fewer names than this
		return s
	}
	m.words[s] = s
	return s
}

// take applies a record to the index. Duplicates are ignored.
func (m *memory) take(r record.Record) {
	r.Topic = m.intern(r.Topic)
	tp := record.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	if r.Offset < m.nextOffset[tp] {
		return
	}
	m.nextOffset[tp] = r.Next()
	_, _, concern, kind, _, ok := topology.ParseTopic(r.Topic)
	if !ok || kind != topology.KindState && !m.once.Take(&r) {
		return
	}
	switch kind { //nolint:exhaustive // others are not followed
	case topology.KindProcess:
		m.process(r, concern)
	case topology.KindState:
		m.state(r, tp)
	case topology.KindStorage:
		change := &rkcyv1.Change{}
		if proto.Unmarshal(r.Value, change) == nil && change.GetIdempotency() == nil {
			m.rates.change(concern, r.Partition, r.Time)
			m.note(change.GetTxnId(), r)
		}
	case topology.KindResponse:
		response := &rkcyv1.Response{}
		if proto.Unmarshal(r.Value, response) == nil && response.GetPartition() == nil { // responses about a partition have no transaction
			m.response(r, response, tp)
		}
	case topology.KindDeadLetter:
		q := &rkcyv1.DeadLetter{}
		if proto.Unmarshal(r.Value, q) == nil {
			m.note(q.GetTxnId(), r)
		}
	case topology.KindPlatform, topology.KindConfig:
	}
}

func (m *memory) process(r record.Record, concern string) {
	record := &rkcyv1.ProcessRecord{}
	if proto.Unmarshal(r.Value, record) != nil {
		return
	}
	m.rates.processed(concern, r.Partition, r.Time)
	switch k := record.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		if e := m.note(k.Visit.GetTxn().GetId(), r); e != nil {
			m.visit(e, k.Visit)
		}
	case *rkcyv1.ProcessRecord_Marker:
		m.note(k.Marker.GetTxnId(), r)
	case *rkcyv1.ProcessRecord_Outcome:
		m.note(k.Outcome.GetResponse().GetTxnId(), r)
	case *rkcyv1.ProcessRecord_Cancel:
		m.noteKnown(k.Cancel.GetTxnId(), r)
	case *rkcyv1.ProcessRecord_Retry:
		m.noteKnown(k.Retry.GetTxnId(), r)
	}
}

func (m *memory) visit(e *entry, v *rkcyv1.Visit) {
	e.attempt = max(e.attempt, v.GetAttempt())
	if n := len(v.GetTxn().GetSteps()); n > e.stepCount {
		e.stepCount, e.steps = n, make([]step, 0, min(n, maxSteps))
		for _, s := range v.GetTxn().GetSteps()[:min(n, maxSteps)] {
			e.steps = append(e.steps, step{concern: m.intern(s.GetConcern()), command: m.intern(s.GetCommand()), key: s.GetKey()})
		}
		e.saga = v.GetTxn().GetMode() == rkcyv1.Mode_MODE_SAGA
		e.request, e.caller = m.intern(v.GetTxn().GetRequest()), m.intern(v.GetTxn().GetCaller())
		m.submitted(e, v.GetTxn().GetSubmitTimeMs())
	}
}

func (m *memory) submitted(e *entry, ms int64) {
	if at := time.UnixMilli(ms); !at.Equal(e.submitted) {
		e.submitted, m.sorted = at, nil
	}
}

func (m *memory) state(r record.Record, tp record.TopicPartition) {
	newest := m.newest[tp]
	if newest == nil {
		newest = &order.State{}
		m.newest[tp] = newest
	}
	counts, ended := newest.Take(&r)
	if ended {
		for key, e := range m.live {
			if key.tp == tp && newest.Ended(key.key) {
				delete(e.waits, key)
				delete(m.live, key)
				m.mark(e)
			}
		}
	}
	if !counts || string(r.Key) == order.SnapshotKey {
		return
	}
	key := liveKey{tp, string(r.Key)}
	if e := m.live[key]; e != nil {
		delete(e.waits, key)
		delete(m.live, key)
		m.mark(e)
		e.resumed = e.resumed || r.Time.After(m.before)
		if len(r.Value) == 0 {
			e.at(r)
		}
	}
	record := &rkcyv1.StateRecord{}
	if len(r.Value) == 0 || proto.Unmarshal(r.Value, record) != nil {
		return
	}
	var e *entry
	state := admin.StateRunning
	switch k := record.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		if e = m.note(k.Lock.GetTxnId(), r); e != nil && e.stepCount == 0 {
			m.submitted(e, k.Lock.GetSubmitTimeMs())
		}
	case *rkcyv1.StateRecord_SuspendedVisit:
		if e = m.note(k.SuspendedVisit.GetVisit().GetTxn().GetId(), r); e != nil {
			m.visit(e, k.SuspendedVisit.GetVisit())
		}
		switch {
		case k.SuspendedVisit.GetStuck():
			state = admin.StateStuck
		case k.SuspendedVisit.GetCall() != nil:
			state = admin.StateCalling
		case k.SuspendedVisit.GetDueMs() > 0:
			state = admin.StateDelayed
		default:
			state = admin.StateWaiting
		}
	}
	if e == nil {
		return
	}
	if e.waits == nil {
		e.waits = map[liveKey]string{}
	}
	e.waits[key], m.live[key] = state, e
}

func (m *memory) response(r record.Record, response *rkcyv1.Response, tp record.TopicPartition) {
	if m.cut[tp] {
		delete(m.cut, tp)
		if r.Time.After(m.before) {
			m.before = r.Time
		}
	}
	m.rates.response(response.GetError() == nil, r.Time)
	e := m.note(response.GetTxnId(), r)
	if e == nil {
		return
	}
	e.answered, e.err, e.ended = true, response.GetError(), r.Time
	e.attempt = max(e.attempt, response.GetAttempts())
}

// note adds r's location to the entry of the transaction with ID raw, creating the entry if
// necessary. It returns nil if the ID is invalid or in evicted.
func (m *memory) note(raw []byte, r record.Record) *entry {
	id, err := protocol.IDFromBytes(raw)
	if err != nil {
		return nil
	}
	e := m.entries[id]
	if e == nil && m.evicted[id] {
		return nil
	}
	if e == nil {
		e = &entry{id: id, submitted: id.Time()}
		m.entries[id], m.sorted = e, nil
		m.forget()
	}
	m.mark(e)
	e.at(r)
	return e
}

// noteKnown adds r's location only to an existing entry. It is for records that are broadcast to
// every partition.
func (m *memory) noteKnown(raw []byte, r record.Record) {
	if id, err := protocol.IDFromBytes(raw); err == nil && m.entries[id] != nil {
		m.entries[id].at(r)
	}
}

// lost reports whether a transaction has probably finished with a response that is older than the
// range read.
func (m *memory) lost(e *entry) bool {
	return !e.answered && e.submitted.Before(m.before) && len(e.waits) == 0 && !e.resumed
}

// stateOf returns an entry's state, or admin.StateUnknown if it is lost.
func (m *memory) stateOf(e *entry) string {
	if m.lost(e) {
		return admin.StateUnknown
	}
	return e.state()
}

// forget evicts entries down to the limit once it is exceeded by 10%. It evicts the oldest finished
// entries first, and then the oldest of any state.
func (m *memory) forget() {
	if len(m.entries) <= m.max+m.max/10 {
		return
	}
	all := m.all()
	for _, anyState := range []bool{false, true} {
		for i := len(all) - 1; i >= 0 && len(m.entries) > m.max; i-- {
			e := all[i]
			if m.entries[e.id] == nil || !anyState && !e.over() && !m.lost(e) {
				continue
			}
			delete(m.entries, e.id)
			for key := range e.waits {
				delete(m.live, key)
			}
			if e.over() {
				m.leave(e.id)
			}
			if e.submitted.After(m.newestEvicted) {
				m.newestEvicted = e.submitted
			}
		}
	}
	m.sorted = nil
}

// leave adds a finished transaction to evicted.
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
	return bytes.Compare(b.id[:], a.id[:])
}
