package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
)

// simRelays models the direct route between workers. Records on it are dropped, duplicated, reordered, delayed for
// a long time, and delivered to former owners. Confirmations are lost, and senders give up at any time. Unlike a
// processor, a simulated worker also relays to itself, so receivers see every kind of message.
type simRelays struct {
	sim *sim
	// on enables relaying, and hot hints.
	on bool
	// transit lists the records that are on their way, and sent all records that were ever relayed.
	transit, sent []*simRelay
}

// simRelay is one relayed record.
type simRelay struct {
	record logrecord.Record
	// ended is set once the sender has a result, and confirmed if that result is a commit.
	ended, confirmed bool
}

// send relays a committed message, or returns nil.
func (rs *simRelays) send(r logrecord.Record) *simRelay {
	if !rs.on || rs.sim.bugs.indirect || rs.sim.served[r.Topic] == nil || r.Writer == 0 ||
		writerid.SendsRequests(r.Writer) || rs.sim.rng.IntN(8) == 0 {
		return nil
	}
	relay := &simRelay{record: r}
	rs.sent = append(rs.sent, relay)
	if rs.sim.rng.IntN(20) > 0 {
		rs.transit = append(rs.transit, relay)
	}
	return relay
}

// receive passes some of the records in transit to an engine, and returns the messages that it has queued.
func (rs *simRelays) receive(e *Engine) []*message {
	if !rs.on {
		return nil
	}
	rng := rs.sim.rng
	if n := len(rs.sent); n > 0 && rng.IntN(5) == 0 { // a duplicate, usually of a recent record
		rs.transit = append(rs.transit, rs.sent[n-1-rng.IntN(min(n, 1<<rng.IntN(8)))])
	}
	var arrived []*Submission
	rs.transit = slices.DeleteFunc(rs.transit, func(r *simRelay) bool {
		if e.env.partition(r.record.Topic, r.record.Partition) == nil || rng.IntN(5) == 0 {
			return false
		}
		rs.sim.say("%s[%d] receives message %d of writer %x directly",
			r.record.Topic, r.record.Partition, r.record.Sequence, r.record.Writer)
		arrived = slices.Insert(arrived, rng.IntN(len(arrived)+1), &Submission{Record: r.record, Tag: r})
		return true
	})
	e.dispatcher.enqueue(nil, arrived)
	for _, s := range e.dispatcher.takeDeclined() {
		s.Tag.(*simRelay).ended = true
	}
	if rs.sim.bugs.earlyConfirmations {
		rs.confirm(arrived)
	}
	return e.dispatcher.queue
}

// confirm notifies the senders of committed records.
func (rs *simRelays) confirm(committed []*Submission) {
	for _, s := range committed {
		if r := s.Tag.(*simRelay); !r.ended && rs.sim.rng.IntN(10) > 0 {
			r.ended, r.confirmed = true, true
		}
	}
}

// isAwaited decides whether the sender of r, which may be nil, keeps waiting for a result.
func (rs *simRelays) isAwaited(r *simRelay) bool {
	return r != nil && !r.ended && rs.sim.rng.IntN(4) > 0
}
