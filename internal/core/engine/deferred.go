package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A batch can fill up partway through an aggregated record, or while a single marker is being
// applied. By then the record's offset and sequence number have been consumed, so it cannot be read
// again. Its remaining visits are resent through the log. Its other messages must stay in order, so
// they are deferred: they are saved as state records, and the next batch applies them first. A full
// batch never starts on a new aggregated record, so the deferred messages always come from a single
// record.

// deferredMessage is a message that has been accepted, but not or only partly applied.
type deferredMessage struct {
	sequence uint64
	message  *message
}

func (m *deferredMessage) stateKey() string {
	return statelog.NumberKey(statelog.KindDeferred, m.sequence)
}

// deferMessage puts an accepted message aside until the next batch.
func (d *dispatcher) deferMessage(m *message) {
	p := m.part
	if m.visit != nil { // a visit has no order to keep, and needs no state record if it is sent again
		m.ownVisit()
		d.out.sendVisit(p.tp.Topic, p.tp.Partition, string(m.record.Key), m.visit)
		return
	}
	d.env.stats.Deferred++
	// The decoder reuses m. The copy has no submission: this batch confirms that, because the state record makes the
	// message durable.
	deferred := &deferredMessage{p.nextSequence(), &message{part: p, record: m.record, marker: m.marker, other: m.other}}
	p.deferred = append(p.deferred, deferred)
	p.saveDeferred(&rkcyv1.Deferred{Sequence: deferred.sequence, Offset: m.record.Offset, Key: m.record.Key, Value: m.record.Value})
}

func (p *partition) saveDeferred(r *rkcyv1.Deferred) {
	key := statelog.NumberKey(statelog.KindDeferred, r.GetSequence())
	p.state.Set(key, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Deferred{Deferred: r}})
}

// restoreDeferred queues a message that a previous owner has deferred. Call it in the order of the state keys.
func (d *dispatcher) restoreDeferred(p *partition, r *rkcyv1.Deferred) {
	m := d.decoder.decode(logrecord.Record{
		Topic: p.tp.Topic, Partition: p.tp.Partition, Offset: r.GetOffset(), Key: r.GetKey(), Value: r.GetValue(),
	})
	p.sequence = max(p.sequence, r.GetSequence())
	p.deferred = append(p.deferred, &deferredMessage{r.GetSequence(), m})
}

// resumeDeferred applies deferred messages until the batch is full.
func (d *dispatcher) resumeDeferred() {
	for _, p := range d.env.sorted {
		for len(p.deferred) > 0 && d.out.canStart() {
			first := p.deferred[0]
			d.enter(first.message)
			done := d.apply(first.message)
			if done { // otherwise the batch is full, and the next one applies the rest of it
				shift(&p.deferred)
				p.state.Set(first.stateKey(), nil)
			}
			d.leave()
		}
	}
}
