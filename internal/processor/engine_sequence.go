package processor

import (
	"fmt"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/writerid"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// outbound numbers the messages of an engine. All of them are sent in the name of one of its
// partitions, so they keep their order and can share records.
type outbound struct {
	// source is that partition. It changes only when the engine gives it up, which happens
	// after all messages have been acknowledged.
	source *partition
	// writer is the id of source.
	writer uint64
	// epoch is the epoch of source in which counts started.
	epoch uint64
	// counts has the number of messages sent to each partition.
	counts map[record.TopicPartition]uint64
}

// numberMessages assigns sequence numbers. Forwarded requests keep the ones they have. An engine
// that owns only retired partitions has no source and needs none, because the other records that
// it forwards are idempotent.
func (e *engine) numberMessages(messages []record.Record) {
	o := &e.outbound
	if len(messages) == 0 {
		return
	}
	if o.source == nil || e.parts[o.source.tp] != o.source {
		i := slices.IndexFunc(e.order, func(p *partition) bool { return p.concern.retired == nil })
		if i < 0 {
			return
		}
		p := e.order[i]
		*o = outbound{source: p, writer: writerid.Partition(p.tp.Topic, p.tp.Partition)}
	}
	if o.counts == nil || o.epoch != o.source.epoch {
		o.epoch, o.counts = o.source.epoch, map[record.TopicPartition]uint64{}
	}
	for i := range messages {
		if m := &messages[i]; m.Writer == 0 {
			to := record.TopicPartition{Topic: m.Topic, Partition: m.Partition}
			o.counts[to]++
			m.Writer, m.Sequence = o.writer, record.SequenceNumber(o.epoch, o.counts[to])
		}
	}
}

// accept reports whether an input is to be processed, and dead-letters what can be neither
// processed nor safely dropped.
func (e *engine) accept(in *input) bool {
	p := in.part
	v, lost := duplicate, (*gap)(nil)
	if !in.repeated {
		v, lost = p.inbound.receive(&in.record, maxEdges, maxRanges)
	}
	if v == duplicate {
		e.stats.Duplicates++
		return false
	}
	p.touched, e.cause = true, noCause()
	if lost != nil {
		e.deadLetter(&input{part: p, record: record.Record{Topic: p.tp.Topic, Partition: p.tp.Partition, Offset: in.record.Offset, Time: in.record.Time}},
			rkcyv1.Disposition_DISPOSITION_LOST, fmt.Sprintf("%v from %s were not processed because the log lost the first of them", lost, e.writerName(lost.writer)))
	}
	switch {
	case v == early:
		e.stats.Early++
	case v == uncertain && isDirect(&in.record):
		in.declined = true
	case v == uncertain:
		e.deadLetter(in, rkcyv1.Disposition_DISPOSITION_UNCERTAIN, fmt.Sprintf(
			"request %d of edge %016x may be a duplicate: the partition has evicted what it knew about it", in.record.Sequence, in.record.Writer))
	}
	return v == accepted
}

// repeats reports whether r is a duplicate that can be skipped without being decoded.
func (e *engine) repeats(r *record.Record) bool {
	p := e.parts[record.TopicPartition{Topic: r.Topic, Partition: r.Partition}]
	return p != nil && p.inbound.isDuplicate(r)
}

// gapGrace is how long a gap may stay open before it is reported. A sender notices a failed write
// within sendTimeout, and then restores its partitions and sends the messages again.
const gapGrace = 3 * sendTimeout

// gapCondition describes the first open gap of a partition, if it has one.
func (e *engine) gapCondition(p *partition) (condition, bool) {
	gaps := p.inbound.gaps()
	if len(gaps) == 0 {
		return condition{}, false
	}
	source := e.writerName(gaps[0].writer)
	return condition{
		tp: p.tp, reason: stallSequenceGap, grace: gapGrace,
		cause:  fmt.Sprintf("%v from %s cannot be processed because the first of them is missing", gaps[0], source),
		remedy: fmt.Sprintf("restart the processor that owns %s; its successor sends the messages again, or they are reported as lost in the error topic", source),
	}, true
}

// maxNamedPartitions bounds the search in writerName.
const maxNamedPartitions = 1024

// writerName returns the partition that sends under an id, for messages to operators.
func (e *engine) writerName(writer uint64) string {
	topics := sortedKeys(e.cfg.served)
	for i := range int32(maxNamedPartitions) {
		for _, topic := range topics {
			if writerid.Partition(topic, i) == writer {
				return fmt.Sprintf("%s[%d]", topic, i)
			}
		}
	}
	return fmt.Sprintf("writer %016x", writer)
}
