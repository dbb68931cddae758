package processor

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/writerid"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// submission is a record that an edge has given to the owner of its partition, and not to the log.
type submission struct {
	edge   uint64
	record record.Record
	worker *worker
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

// Submit takes records of first visits without the log: ones that kafka.Aggregator has numbered. Once
// it returns nil each record is committed or refused, and answers has what there is to tell the edge by then.
// A refused record belongs in the log. After an error all do, with their numbers, since
// they may have been taken. Safe for concurrent use.
func (p *Processor) Submit(ctx context.Context, edge uint64, records ...record.Record) (answers [][]byte, refused []bool, err error) {
	all, byWorker := make([]submission, len(records)), map[*worker][]*submission{}
	for i, r := range records {
		at := p.mirrors.get(record.TopicPartition{Topic: r.Topic, Partition: r.Partition})
		if at == nil || !writerid.IsEdge(r.Writer) || r.Sequence == 0 || p.served[r.Topic].retired != nil {
			continue
		}
		if p.parents[p.served[r.Topic].commands.def.Name] && !onlyClaims(&r) {
			continue
		}
		r.Offset, r.Time = directOffset, p.cfg.Now()
		r.Date(time.Now())
		all[i] = submission{edge: edge, record: r, worker: at.worker, done: make(chan submitted, 1)}
		byWorker[at.worker] = append(byWorker[at.worker], &all[i])
	}
	for w, list := range byWorker {
		select {
		case w.submissions <- list:
		case <-ctx.Done():
			delete(byWorker, w)
		}
	}
	refused = make([]bool, len(records))
	for i := range all {
		out := submitted{err: kafka.ErrNotTaken}
		if byWorker[all[i].worker] != nil {
			out = all[i].wait(ctx)
		}
		if refused[i] = errors.Is(out.err, kafka.ErrNotTaken); out.err != nil && !refused[i] {
			return nil, nil, out.err
		}
		answers = append(answers, out.answers...)
	}
	return answers, refused, nil
}

// onlyClaims reports whether all messages in r are addressed to idempotency keys. Unlike
// visits to a parent, they need not queue after the updates from its children.
func onlyClaims(r *record.Record) bool {
	prefix := []byte(protocol.CoordinatorKey(""))
	return !slices.ContainsFunc(r.Split(), func(one record.Record) bool { return !bytes.HasPrefix(one.Key, prefix) })
}

func (s *submission) wait(ctx context.Context) submitted {
	why := "does not answer"
	select {
	case out := <-s.done:
		return out
	case <-ctx.Done():
	case <-s.worker.base.Done():
		why = "ends"
	}
	return submitted{err: txn.Errorf(errcode.Unavailable, "%s[%d]: the owner %s", s.record.Topic, s.record.Partition, why)}
}

// directOffset is the offset of a record that did not come through the log.
const directOffset = -2

func isDirect(r *record.Record) bool { return r.Offset == directOffset }

// overtakes reports whether a record that came directly has to come through the log, since
// something may be there that counts for it: what parents are told of children, the marker behind
// which a read has to see an instance, how a transaction with the same idempotency key ended. What
// cannot be worked on is looked at there, too.
func (e *engine) overtakes(in *input) bool {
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
func (e *engine) hop(in *input) {
	e.stats.Hops++
	r := &in.record
	m := record.Record{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Headers: r.Headers, Aggregatable: true}
	e.count(&m)
	e.out.messages = append(e.out.messages, m)
}

// submittedBytes is how much of what waits is taken in at once: some hundred requests.
const submittedBytes = 128 << 10

// moreSubmitted adds submissions that are waiting.
func (w *worker) moreSubmitted(all []*submission) []*submission {
	for i, size := 0, 0; i < len(all); i++ {
		if size += len(all[i].record.Value); i == len(all)-1 && size < submittedBytes && len(w.submissions) > 0 {
			all = append(all, <-w.submissions...)
		}
	}
	return all
}

// decodeSubmitted adds what was submitted to the inputs. The last input of a submission has it.
func (w *worker) decodeSubmitted(s *submission) {
	w.builtBytes += len(s.record.Value)
	s.asksOnly = true
	w.unpacked = s.record.SplitTo(w.unpacked[:0])
	for _, r := range w.unpacked {
		in := w.engine.decode(r)
		if in == nil {
			s.end(nil, kafka.ErrNotTaken)
			return
		}
		w.inputs, s.asksOnly = append(w.inputs, in), s.asksOnly && in.other.GetPositionRequest() != nil
	}
	w.inputs[len(w.inputs)-1].submission = s
}

// refuse drops the inputs of some partitions, nil for all of them and what the batch being built has
// taken, and tells edges that their records were not taken.
func (w *worker) refuse(tps []record.TopicPartition) {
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
func (b *batch) copies() []record.Record {
	out := make([]record.Record, 0, len(b.submitted))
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
