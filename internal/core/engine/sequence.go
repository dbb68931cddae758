package engine

import (
	"fmt"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
)

// outbound assigns sequence numbers to the messages that an engine sends. All messages name the
// same partition of the engine as their sender, so that they stay in order and can be aggregated.
type outbound struct {
	// source is the partition named as the sender. It changes only when the engine releases that
	// partition, which happens after all messages have been acknowledged.
	source *partition
	// writer is the writer id of the source partition.
	writer uint64
	// epoch is the source partition's epoch at the time when the counts were last reset.
	epoch uint64
	// counts records the number of messages sent to each partition.
	counts map[logrecord.TopicPartition]uint64
}

// assign sets the writer id and sequence number of each message, except requests forwarded from a retired
// topic, which keep their own. A retired partition (one replaced by repartitioning) cannot be named as the
// sender, so if the engine owns no other kind, the messages get no sequence number. That is safe: such an
// engine only forwards records, and those that are not requests are idempotent.
func (o *outbound) assign(env *environment, messages []logrecord.Record) {
	if len(messages) == 0 {
		return
	}
	// Any current partition can be the sender. It stays the same while possible, because order holds only within one stream.
	if o.source == nil || env.partitions[o.source.tp] != o.source {
		i := slices.IndexFunc(env.sorted, func(p *partition) bool { return p.concern.Retired == nil })
		if i < 0 {
			return
		}
		p := env.sorted[i]
		*o = outbound{source: p, writer: writerid.Partition(p.tp.Topic, p.tp.Partition)}
	}
	// The counts are not persisted. Each epoch starts at 1, which receivers accept after any earlier epoch.
	if o.counts == nil || o.epoch != o.source.epoch {
		o.epoch, o.counts = o.source.epoch, map[logrecord.TopicPartition]uint64{}
	}
	for i := range messages {
		if m := &messages[i]; m.Writer == 0 { // a forwarded request keeps the number that its edge gave it
			to := logrecord.TopicPartition{Topic: m.Topic, Partition: m.Partition}
			o.counts[to]++
			m.Writer, m.Sequence = o.writer, logrecord.SequenceNumber(o.epoch, o.counts[to])
		}
	}
}

// maxNamedPartitions bounds the search in writerName.
const maxNamedPartitions = 1024

// writerName returns the name of the partition that has the given writer id, for use in messages to
// operators.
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
