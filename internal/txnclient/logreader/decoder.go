package logreader

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Decoder turns the records of all kinds of topics into entries. It skips duplicates, superseded
// state records, and malformed records, which the processors report. It is not safe for concurrent
// use.
type Decoder struct {
	layout *Layout
	once   order.Once
	states map[logrecord.TopicPartition]*statePartition
}

// statePartition tracks which records of a state partition are live.
type statePartition struct {
	order order.State
	// owners maps the key of each live state record to the transactions that have a Wait for that record.
	owners map[string][]txn.ID
}

// NewDecoder returns a decoder for the topics of layout.
func NewDecoder(layout *Layout) *Decoder {
	return &Decoder{layout: layout, states: map[logrecord.TopicPartition]*statePartition{}}
}

// Decode calls fn with each entry of r. A state record can yield several entries, because it also
// ends the waits of the record that it replaces. The records of a partition must be passed in
// order.
func (d *Decoder) Decode(r *logrecord.Record, fn func(*Entry)) {
	topic := d.layout.Topic(r.Topic)
	if topic.Kind == KindState {
		d.decodeState(topic, r, fn)
		return
	}
	if !d.once.Take(r) {
		return
	}
	if e, err := Decode(topic.Kind, r); err == nil {
		e.Topic = topic.Name // share the layout's string, so that retained entries do not each hold a copy of the name
		fn(e)
	}
}

func (d *Decoder) decodeState(topic Topic, r *logrecord.Record, fn func(*Entry)) {
	at := Location{logrecord.TopicPartition{Topic: topic.Name, Partition: r.Partition}, r.Offset}
	p := d.states[at.TopicPartition]
	if p == nil {
		p = &statePartition{owners: map[string][]txn.ID{}}
		d.states[at.TopicPartition] = p
	}
	release := func(key string) {
		for _, id := range p.owners[key] {
			fn(&Entry{ID: id, Location: at, Time: r.Time, Released: &WaitKey{at.TopicPartition, key}})
		}
		delete(p.owners, key)
	}
	current, snapshotComplete := p.order.Take(r)
	if snapshotComplete { // a snapshot has no tombstones, so the waits that it omits have ended
		for key := range p.owners {
			if p.order.Ended(key) {
				release(key)
			}
		}
	}
	if !current {
		return
	}
	key := string(r.Key)
	release(key)
	m := &rkcyv1.StateRecord{}
	if proto.Unmarshal(r.Value, m) != nil {
		return
	}
	eachWait(m, func(rawID []byte, state string) {
		if id := idOf(rawID); id != (txn.ID{}) {
			p.owners[key] = append(p.owners[key], id)
			w := &Wait{Key: WaitKey{at.TopicPartition, key}, ID: id, Concern: topic.Concern, State: state, Record: m}
			fn(&Entry{ID: id, Location: at, Time: r.Time, Visit: m.GetSuspendedVisit().GetVisit(), Wait: w})
		}
	})
}

// eachWait calls fn with the ID and state of each transaction that the state record m keeps track of: the holder
// of a lock, the transaction of a suspended visit or, for an idempotency record without an outcome, the original
// transaction and each retry that waits for it.
func eachWait(m *rkcyv1.StateRecord, fn func(id []byte, state string)) {
	switch k := m.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		fn(k.Lock.GetTxnId(), StatePrepared)
	case *rkcyv1.StateRecord_SuspendedVisit:
		fn(k.SuspendedVisit.GetVisit().GetTxn().GetId(), SuspendedState(k.SuspendedVisit))
	case *rkcyv1.StateRecord_IdempotencyRecord:
		if k.IdempotencyRecord.GetOutcome() != nil {
			return
		}
		fn(k.IdempotencyRecord.GetTxnId(), StateKeyRunning)
		for _, retry := range k.IdempotencyRecord.GetWaiters() {
			fn(retry.GetTxnId(), StateKeyWaiting)
		}
	}
}
