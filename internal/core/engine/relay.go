package engine

import (
	"cmp"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
)

// A worker can relay the messages of a committed batch: it submits them to the owners of their partitions, under the
// sequence numbers that they would have in the log. Each stream of messages is thus accepted once and in order, by
// whichever route each record arrives first. See docs/design/messages.md#relaying.

// maxHeld is the number of relayed records that can wait for their predecessors.
const maxHeld = 256

// isRelayed reports whether r is a message that another worker has submitted.
func isRelayed(r *logrecord.Record) bool {
	return isDirect(r) && r.Writer != 0 && !writerid.SendsRequests(r.Writer)
}

// TakeRelayed removes the relayed submissions from b and returns them. Their senders must be notified as soon as
// b is committed. Waiting until b's own messages are delivered could deadlock two workers.
func (b *Batch) TakeRelayed() (relayed []*Submission) {
	b.Submissions = slices.DeleteFunc(b.Submissions, func(s *Submission) bool {
		if isRelayed(&s.Record) {
			relayed = append(relayed, s)
		}
		return isRelayed(&s.Record)
	})
	return relayed
}

// lastQueued returns the highest sequence number of a writer that has been accepted, or queued by admitRelayed.
func (in *inbound) lastQueued(writer uint64) uint64 {
	if s := in.streams[writer]; s != nil {
		return max(s.sequence.Last(), s.queued)
	}
	return 0
}

// isAhead reports whether a relayed record has overtaken its predecessor in the same epoch.
func (d *dispatcher) isAhead(s *Submission) bool {
	r := &s.Record
	_, n := logrecord.SplitSequenceNumber(r.Sequence)
	// The first record of an epoch has no predecessor to wait for.
	return n > 1 && r.Sequence > d.env.partition(r.Topic, r.Partition).inbound.lastQueued(r.Writer)+1
}

// canAdmitRelayed reports whether admitRelayed has work to do.
func (d *dispatcher) canAdmitRelayed() bool {
	return slices.ContainsFunc(d.held, func(s *Submission) bool { return !d.isAhead(s) })
}

// admitRelayed queues or declines the held records whose predecessors have arrived.
func (d *dispatcher) admitRelayed() {
	// In this order, one pass suffices: each record that is queued lets the next of its stream follow.
	slices.SortStableFunc(d.held, func(a, b *Submission) int { return cmp.Compare(a.Record.Sequence, b.Record.Sequence) })
	ahead := d.held[:0]
	for _, s := range d.held {
		early := d.isAhead(s)
		if early && len(ahead) < maxHeld {
			ahead = append(ahead, s)
			continue
		}
		queued := false
		if !early {
			queued = d.enqueueRelayed(s)
		}
		if !queued { // its sender appends it to the log
			d.declined = append(d.declined, s)
		}
	}
	clear(d.held[len(ahead):])
	d.held = ahead
}

// enqueueRelayed queues the messages of a relayed record that is not ahead of its stream. It returns false if the
// record has to go through the log.
func (d *dispatcher) enqueueRelayed(s *Submission) bool {
	r := &s.Record
	p := d.env.partition(r.Topic, r.Partition)
	switch last := p.inbound.lastQueued(r.Writer); {
	case !isNumbered(r) || p.concern.Retired != nil:
		// Without a number, its copy in the log could not be recognized. A retired partition would confirm it, and then
		// drop it.
		return false
	case r.Sequence <= last:
		// It is queued all the same, so that it is confirmed only with this batch. The first copy may be in that batch
		// too, and not yet committed.
		d.queue = append(d.queue, &message{part: p, record: *r, duplicate: true, submission: s})
		return true
	case r.Sequence != last+1 && !d.env.cfg.disabled.Has(failpoint.RelayEpochs):
		// The record starts an epoch. The log may still have unread messages of the previous one, which would then
		// be dropped as duplicates.
		return false
	}
	from := len(d.queue)
	d.enqueueInner(s)
	if slices.ContainsFunc(d.queue[from:], needsLog) { // a record has one number, so all its messages must take the same route
		d.queue = slices.Delete(d.queue, from, len(d.queue))
		return false
	}
	p.inbound.stream(r.Writer).queued = r.Sequence
	return true
}

// needsLog reports whether a message must not overtake the records that other writers have appended to its
// partition. A barrier must follow their markers. An idempotency check or a position request is a message only because
// wouldOvertake has diverted it. An invalid message needs an offset for its dead letter.
func needsLog(m *message) bool {
	if m.err != nil || m.visit.GetCheckIdempotency() {
		return true
	}
	return m.visit == nil && m.marker == nil && m.other.GetOutcome() == nil
}
