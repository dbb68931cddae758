package engine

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
func (e *Engine) numberMessages(messages []record.Record) {
	o := &e.outbound
	if len(messages) == 0 {
		return
	}
	if o.source == nil || e.parts[o.source.tp] != o.source {
		i := slices.IndexFunc(e.order, func(p *partition) bool { return p.concern.Retired == nil })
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
func (e *Engine) accept(in *message) bool {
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
		e.deadLetter(&message{part: p, record: record.Record{Topic: p.tp.Topic, Partition: p.tp.Partition, Offset: in.record.Offset, Time: in.record.Time}},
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
func (e *Engine) repeats(r *record.Record) bool {
	p := e.parts[record.TopicPartition{Topic: r.Topic, Partition: r.Partition}]
	return p != nil && p.inbound.isDuplicate(r)
}

// maxNamedPartitions bounds the search in writerName.
const maxNamedPartitions = 1024

// writerName returns the partition that sends under an id, for messages to operators.
func (e *Engine) writerName(writer uint64) string {
	topics := sortedKeys(e.cfg.Concerns)
	for i := range int32(maxNamedPartitions) {
		for _, topic := range topics {
			if writerid.Partition(topic, i) == writer {
				return fmt.Sprintf("%s[%d]", topic, i)
			}
		}
	}
	return fmt.Sprintf("writer %016x", writer)
}
