package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// directOffset is the offset of a record that did not come through the log.
const directOffset = -2

func isDirect(r *record.Record) bool { return r.Offset == directOffset }

// overtakes reports whether a record that came directly has to come through the log, since
// something may be there that counts for it: what parents are told of children, the marker behind
// which a read has to see an instance, how a transaction with the same idempotency key ended. What
// cannot be worked on is looked at there, too.
func (e *Engine) overtakes(in *message) bool {
	if in.fault == nil && in.other.GetPositionRequest() != nil {
		return len(in.part.holds) > 0 // a marker changes nothing without a hold
	}
	if in.fault != nil || in.visit == nil {
		return true
	}
	if in.visit.GetCheckIdempotency() {
		return in.part.claims.running[in.visit.GetTxn().GetIdempotency().GetKey()] != nil
	}
	of, key := protocol.Instance(in.visit)
	return e.parents[of] || e.wouldBeStale(in.part, in.visit, key)
}

// hop sends a record that came directly through the log.
func (e *Engine) hop(in *message) {
	e.stats.Hops++
	r := &in.record
	m := record.Record{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Headers: r.Headers, Aggregatable: true}
	e.count(&m)
	e.out.Messages = append(e.out.Messages, m)
}

// Copies returns the submitted records for their process partitions, so that readers of the log see
// every request. Engines drop them as duplicates.
func (b *Batch) Copies() []record.Record {
	out := make([]record.Record, 0, len(b.Submissions))
	for _, s := range b.Submissions {
		if !s.transient {
			out = append(out, s.Record)
		}
	}
	return out
}

// Submission is a record that an edge has sent directly to the owner of its partition instead of
// the log. The engine returns each submission exactly once: in Batch.Submissions, or as declined. A
// declined submission has had no effect, and the edge has to append it to the log.
type Submission struct {
	// Record has the writer id and sequence number of the edge, and may be aggregated. Step sets its offset.
	Record record.Record
	// Tag is for the caller. The engine ignores it.
	Tag any

	// transient is set if the record has only position requests, which need no copy in the log.
	transient bool
}

// errFenced returns an error if v begins a transaction from a fenced edge.
func (e *Engine) errFenced(v *rkcyv1.Visit) *txn.Error {
	if len(e.fenced) == 0 || !e.fenced[v.GetTxn().GetReplyTo().GetEdge()] {
		return nil
	}
	if v.GetVisit() != 0 || v.GetAttempt() != 1 || v.GetTxn().GetIdempotency() != nil && !v.GetCheckIdempotency() {
		return nil // the transaction was admitted earlier
	}
	return txn.Errorf(errcode.Unavailable, "the edge that submitted it was fenced: it did not acknowledge a version of the platform in time; nothing took effect")
}
