package engine

import (
	"encoding/binary"

	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A batch can fill up in the middle of an aggregated record, or of a single marker. The record's offset
// and sequence number are consumed all the same. So the remaining visits go through the log again, and all
// other messages, whose order matters, become state records. The next batch applies those first.
// A worker starts no aggregated record in a full batch, so the queue holds the rest of one at most.

// stateDeferred begins the state key of a deferred message.
const stateDeferred = 'q'

// deferredKey returns state keys that sort in the order of arrival.
func deferredKey(sequence uint64) string {
	return string(binary.BigEndian.AppendUint64([]byte{stateDeferred}, sequence))
}

// deferredInput is a message that has been accepted, but not or only partly applied.
type deferredInput struct {
	sequence uint64
	message
}

// deferInput puts an accepted input aside until the next batch.
func (e *Engine) deferInput(in *message) {
	p := in.part
	if in.visit != nil {
		e.send(p.tp.Topic, p.tp.Partition, string(in.record.Key), in.visit)
		return
	}
	e.stats.Deferred++
	p.sequence++
	d := &deferredInput{p.sequence, *in}
	d.submission = nil
	p.deferred = append(p.deferred, d)
	p.state.set(deferredKey(d.sequence), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Deferred{Deferred: &rkcyv1.Deferred{
		Sequence: d.sequence, Offset: in.record.Offset, Key: in.record.Key, Value: in.record.Value,
	}}})
}

// restoreDeferred queues a message that a previous owner has deferred. Call it in the order of the state keys.
func (e *Engine) restoreDeferred(p *partition, d *rkcyv1.Deferred) {
	in := e.decode(record.Record{Topic: p.tp.Topic, Partition: p.tp.Partition, Offset: d.GetOffset(), Key: d.GetKey(), Value: d.GetValue()})
	p.sequence = max(p.sequence, d.GetSequence())
	p.deferred = append(p.deferred, &deferredInput{d.GetSequence(), *in})
}

// resumeDeferred applies deferred messages and the results of external calls until the batch is full.
func (e *Engine) resumeDeferred() {
	for _, p := range e.order {
		for len(p.deferred) > 0 && !e.isFull() {
			d := p.deferred[0]
			p.touched = true
			e.cause, e.from, e.current = causeOf(&d.message), p, &d.message
			if e.apply(&d.message) {
				shift(&p.deferred)
				p.state.set(deferredKey(d.sequence), nil)
			}
			e.drain()
			e.current = nil
		}
	}
	for len(e.deferredCalls) > 0 && !e.isFull() {
		e.called(shift(&e.deferredCalls))
	}
}

// deferredLoads returns the instances that deferred messages need.
func (e *Engine) deferredLoads() (refs []instanceRef) {
	for _, p := range e.order {
		for _, d := range p.deferred {
			if key, ok := e.missing(&d.message); ok {
				refs = append(refs, instanceRef{p, key})
			}
		}
	}
	return refs
}

// hasDeferred reports whether a full batch has left work for begin.
func (e *Engine) hasDeferred() bool {
	for _, p := range e.order {
		if len(p.deferred) > 0 {
			return true
		}
	}
	return len(e.woken)+len(e.deferredCalls) > 0
}
