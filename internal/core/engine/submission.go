package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
)

// Submission is a record that an edge or another worker has sent directly to the owner of its partition
// instead of the log. The engine returns each submission exactly once: in Batch.Submissions, or as declined. A
// declined submission has had no effect, and its sender has to append it to the log.
type Submission struct {
	// Record carries the sender's writer id and sequence number, and may be aggregated. Step sets its
	// offset.
	Record logrecord.Record
	// requests, if not nil, replace the key and the value of Record; see HandOver.
	requests txnstate.Requests
	// Tag is for the caller. The engine ignores it.
	Tag any
}

// directOffset is the offset of a record that did not come through the log.
const directOffset = -2

func isDirect(r *logrecord.Record) bool { return r.Offset == directOffset }

func (d *dispatcher) enqueueSubmission(s *Submission) {
	s.Record.Offset = directOffset
	switch {
	case d.env.logRouting, d.env.partition(s.Record.Topic, s.Record.Partition) == nil: // the log reaches the owner in any case
		d.declined = append(d.declined, s)
	case isRelayed(&s.Record): // admitRelayed queues it once its predecessors have arrived
		d.held = append(d.held, s)
	case s.requests != nil:
		d.enqueueRequests(s)
	default:
		d.enqueueInner(s)
	}
}

// enqueueInner decodes and queues the messages of a submission.
func (d *dispatcher) enqueueInner(s *Submission) {
	d.bytes += len(s.Record.Value)
	d.inner = s.Record.SplitTo(d.inner[:0])
	for _, r := range d.inner {
		d.queue = append(d.queue, d.decoder.decode(r))
	}
	d.queue[len(d.queue)-1].submission = s // the submission is finished with its last message
}

// decline drops the queued messages of a partition, or all of them if p is nil, and declines their submissions.
func (d *dispatcher) decline(p *partition) {
	d.held = slices.DeleteFunc(d.held, func(s *Submission) bool {
		if p != nil && d.env.partition(s.Record.Topic, s.Record.Partition) != p {
			return false
		}
		d.declined = append(d.declined, s)
		return true
	})
	d.queue = slices.DeleteFunc(d.queue, func(m *message) bool {
		if p != nil && m.part != p {
			return false
		}
		if m.submission != nil {
			d.declined = append(d.declined, m.submission)
		}
		return true
	})
}

func (d *dispatcher) takeDeclined() (declined []*Submission) {
	declined, d.declined = d.declined, nil
	return declined
}

// wouldOvertake reports whether running a directly submitted message now could overtake a record that it
// depends on and that is still unread in the log. Such a record may be a marker whose effect a position must include,
// or the outcome of an earlier transaction with the same idempotency key. wouldOvertake also returns true for an invalid
// message, which must go through the log so that its dead letter has an offset.
func (d *dispatcher) wouldOvertake(m *message) bool {
	p := m.part
	switch {
	case m.err == nil && m.other.GetPositionRequest() != nil:
		return p.locks.Holders() > 0 // a marker in the log matters only if the partition has locks
	case m.err != nil || m.visit == nil: // the order of any other kind of record may matter
		return true
	case m.visit.GetCheckIdempotency():
		// The original's outcome may be in the log, and its client may have seen the response. The retry must not
		// overtake it.
		return p.keys.running.Find(m.visit.GetTxn().GetIdempotency().GetKey()) != nil
	}
	return false
}

// divertToLog sends a submitted message through the log.
func (d *dispatcher) divertToLog(m *message) {
	d.env.stats.Hops++
	r := m.encoded()
	// The copy has no writer, so it gets this worker's next sequence number. The edge's number has just been used up,
	// and would make it a duplicate.
	d.out.sendRecord(logrecord.Record{
		Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Headers: r.Headers, Aggregatable: true,
	})
}
