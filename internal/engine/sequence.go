package engine

import (
	"fmt"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/writerid"
)

// outbound numbers the messages of an engine. All of them are sent in the name of one of its
// partitions, so they keep their order and can be aggregated.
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

// assign assigns sequence numbers. Forwarded requests keep the ones they have. An engine
// that owns only retired partitions has no source and needs none, because the other records that
// it forwards are idempotent.
func (o *outbound) assign(env *environment, messages []record.Record) {
	if len(messages) == 0 {
		return
	}
	if o.source == nil || env.partitions[o.source.tp] != o.source {
		i := slices.IndexFunc(env.sorted, func(p *partition) bool { return p.concern.Retired == nil })
		if i < 0 {
			return
		}
		p := env.sorted[i]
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

// maxNamedPartitions bounds the search in writerName.
const maxNamedPartitions = 1024

// writerName returns the partition that sends under an id, for messages to operators.
func (env *environment) writerName(writer uint64) string {
	topics := slices.Sorted(maps.Keys(env.cfg.Concerns))
	for i := range int32(maxNamedPartitions) {
		for _, topic := range topics {
			if writerid.Partition(topic, i) == writer {
				return fmt.Sprintf("%s[%d]", topic, i)
			}
		}
	}
	return fmt.Sprintf("writer %016x", writer)
}
