package processor

import (
	"context"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// submission is a record that an edge has given to the owner of its partition, and not to the log.
type submission struct {
	edge   uint64
	record kafka.Record
	done   chan submitted
	// asksOnly: it has only questions for the position, which nobody looks for in the log.
	asksOnly bool
}

// submitted is what became of a submission.
type submitted struct {
	answers [][]byte
	err     error
}

// reply is an answer for an edge.
type reply struct {
	edge  uint64
	value []byte
}

func (s *submission) end(answers [][]byte, err error) { s.done <- submitted{answers, err} }

// Submit takes a record of first visits without the log: one that kafka.Packer has numbered. Once
// it returns nil the record is committed, and answers has what there is to tell the edge by then.
// Else the record belongs into the log; with its number, unless the error is kafka.ErrNotTaken, since
// it may have been taken. Safe for concurrent use.
func (p *Processor) Submit(ctx context.Context, edge uint64, r kafka.Record) (answers [][]byte, err error) {
	at := p.mirrors.get(kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition})
	if at == nil || p.served[r.Topic].retired != nil || p.parents[p.served[r.Topic].commands.def.Name] {
		return nil, kafka.ErrNotTaken
	}
	r.Offset, r.Time = directOffset(r.Number), p.cfg.Now()
	r.Date(time.Now())
	s := &submission{edge: edge, record: r, done: make(chan submitted, 1)}
	select {
	case at.worker.submissions <- s:
	case <-ctx.Done():
		return nil, kafka.ErrNotTaken
	}
	select {
	case out := <-s.done:
		return out.answers, out.err
	case <-ctx.Done():
		return nil, txn.Errorf(errcode.Unavailable, "%s[%d]: the owner does not answer", r.Topic, r.Partition)
	case <-at.worker.base.Done():
		return nil, txn.Errorf(errcode.Unavailable, "%s[%d]: the owner ends", r.Topic, r.Partition)
	}
}

// directOffset stands in the place of an offset, which tells the records of one submission from others.
func directOffset(number uint64) int64 { return -2 - int64(number) } //nolint:gosec // few

func isDirect(r *kafka.Record) bool { return r.Offset < -1 }

// overtakes reports whether a record that came directly has to come through the log, since
// something may be there that counts for it: what parents are told of children, the marker behind
// which a read has to see an instance, how a transaction with the same idempotency key ended. What
// cannot be worked on is looked at there, too.
func (e *engine) overtakes(in *input) bool {
	if in.fault == nil && in.other.GetAskPosition() != nil {
		return len(in.part.holds) > 0 // a marker changes nothing without a hold
	}
	if in.fault != nil || in.visit == nil {
		return true
	}
	if in.visit.GetClaim() {
		return in.part.claims.entries[in.visit.GetTxn().GetIdempotency().GetKey()] != nil
	}
	of, key := protocol.Instance(in.visit)
	return e.parents[of] || e.wouldBeStale(in.part, in.visit, key)
}

// hop sends a record that came directly through the log.
func (e *engine) hop(in *input) {
	e.stats.Hops++
	m := e.record(in.record.Topic, in.record.Partition, in.record.Key, in.record.Value)
	m.Headers, m.Packs = in.record.Headers, true
	e.out.messages = append(e.out.messages, m)
}

// decodeSubmitted adds what was submitted to the inputs. The last input of a submission has it.
func (w *worker) decodeSubmitted(inputs []*input, s *submission) []*input {
	w.builtBytes += len(s.record.Value)
	s.asksOnly = true
	for _, r := range s.record.Unpack() {
		in := w.engine.decode(r)
		if in == nil {
			s.end(nil, kafka.ErrNotTaken)
			return inputs
		}
		inputs, s.asksOnly = append(inputs, in), s.asksOnly && in.other.GetAskPosition() != nil
	}
	inputs[len(inputs)-1].submission = s
	return inputs
}

// refuse drops the inputs of some partitions, nil for all of them and what the batch being built has
// taken, and tells edges that their records were not taken.
func (w *worker) refuse(tps []kafka.TopicPartition) {
	w.inputs = slices.DeleteFunc(w.inputs, func(in *input) bool {
		if tps != nil && !slices.Contains(tps, in.part.tp) {
			return false
		}
		if s := in.submission; s != nil {
			s.end(nil, kafka.ErrNotTaken)
		}
		return true
	})
	if tps == nil {
		for _, s := range w.taken {
			s.end(nil, kafka.ErrNotTaken)
		}
		w.taken = nil
	}
}

// copies returns the submitted records for the log, so that whoever looks there sees them, too. Their
// numbers make them repeats.
func (b *batch) copies() []kafka.Record {
	out := make([]kafka.Record, 0, len(b.submitted))
	for _, s := range b.submitted {
		if !s.asksOnly {
			out = append(out, s.record)
		}
	}
	return out
}

// lose ends the submissions of a batch of which nobody knows whether it counts, or whose messages may
// not have arrived.
func (b *batch) lose(err error) {
	for _, s := range b.submitted {
		s.end(nil, err)
	}
	b.submitted = nil
}

// tell ends the submissions of a batch that is committed, and whose messages have arrived. Each edge
// gets what the batch has for it, once. It reports whether that were all answers.
func (b *batch) tell() bool {
	if len(b.submitted) == 0 {
		return len(b.replies) == 0
	}
	answers := map[uint64][][]byte{}
	for _, r := range b.replies {
		answers[r.edge] = append(answers[r.edge], r.value)
	}
	for _, s := range b.submitted {
		s.end(answers[s.edge], nil)
		delete(answers, s.edge)
	}
	b.submitted = nil
	return len(answers) == 0
}
