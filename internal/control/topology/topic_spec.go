package topology

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxRecordBatch bounds a batch of records. It has room for the largest
// record; producers stay below it.
const maxRecordBatch = 10 << 20

// maxCommitBatch does the same for journals, whose records have all that a batch decides.
const maxCommitBatch = 70 << 20

// ResponseRetention is how long results are kept for those who ask for them. They are kept
// longer while the history does not have them, but for responseMost at most.
const (
	ResponseRetention = time.Hour
	responseMost      = 7 * quantity.Day
)

// sourceRetention is how long a record that was redriven waits for its source.
const sourceRetention = 7 * quantity.Day

// What brokers delete, they delete in whole segments, and never the last one of a
// partition. So the size of a segment is what a partition may have too much.
const (
	// stateSegment is small: there are many state partitions, and what is live in
	// them is little.
	stateSegment = 32 << 20
	// journalSegment is larger than the largest record.
	journalSegment = 128 << 20
	// largeSegment is for the rest. It is below the default of the brokers, 1 GiB.
	largeSegment = 256 << 20
	// A segment is closed after a quarter of the retention, so that records of a
	// quiet partition are not kept for a week longer than they have to be.
	shortestRoll, longestRoll = 10 * time.Minute, 7 * quantity.Day
)

// Topics returns every topic that a configuration needs.
func Topics(p *rkcyv1.PlatformConfig) []kafka.TopicSpec {
	n := NewNames(p)
	spec := func(name string, partitions int32, config map[string]string) kafka.TopicSpec {
		all := map[string]string{
			"cleanup.policy":      "delete",
			"retention.ms":        "-1",
			"retention.bytes":     "-1",
			"max.message.bytes":   strconv.Itoa(maxRecordBatch),
			"min.insync.replicas": strconv.Itoa(int(p.GetMinInsyncReplicas())),
			"segment.bytes":       strconv.Itoa(largeSegment),
		}
		maps.Copy(all, config)
		return kafka.TopicSpec{Name: name, Partitions: int(partitions), Replication: int(p.GetReplicationFactor()), Config: all}
	}
	// Versions are a chain whose every link must stay readable, so the first two are
	// not compacted: of two updates at the same time the first in the log wins,
	// and compaction would keep the last.
	specs := []kafka.TopicSpec{
		spec(n.PlatformTopic(), 1, nil),
		spec(n.ConfigTopic(), 1, nil),
		spec(n.ResponseTopic(), p.GetEdgeSlots(), map[string]string{
			"segment.ms": rolled(ResponseRetention.Milliseconds())["segment.ms"], "retention.ms": strconv.FormatInt(responseMost.Milliseconds(), 10),
		}),
	}
	if len(p.GetSources()) > 0 {
		specs = append(specs, spec(n.SourceTopic(), 1, deletedAfter(sourceRetention.Milliseconds())))
	}
	for _, c := range p.GetConcerns() {
		specs = append(specs,
			// Bounded by the chores of the platform, which know what the processors
			// have read.
			spec(n.ProcessTopic(c.GetName()), c.GetPartitions(), rolled(c.GetProcessRetentionMs())),
			// Bounded by its owner, who knows what is still needed.
			spec(n.StateTopic(c.GetName()), c.GetPartitions(), map[string]string{"segment.bytes": strconv.Itoa(stateSegment)}),
			// Bounded by the chores, which know what may not have arrived yet.
			spec(n.JournalTopic(c.GetName()), c.GetPartitions(), map[string]string{
				"segment.bytes": strconv.Itoa(journalSegment), "max.message.bytes": strconv.Itoa(maxCommitBatch),
			}),
			// Bounded by the chores, which know what every target has.
			spec(n.StorageTopic(c.GetName()), c.GetPartitions(), rolled(c.GetStorageRetentionMs())),
			spec(n.DeadLetterTopic(c.GetName()), 1, deletedAfter(c.GetDeadLetterRetentionMs())),
		)
	}
	for _, t := range p.GetEventTopics() {
		specs = append(specs, spec(t.GetName(), t.GetPartitions(), deletedAfter(quantity.RetentionMs(t.GetRetention()))))
	}
	return slices.Clip(specs)
}

// deletedAfter is for topics whose records nobody needs after a time, read or not.
func deletedAfter(ms int64) map[string]string {
	config := rolled(ms)
	config["retention.ms"] = strconv.FormatInt(ms, 10)
	return config
}

// rolled closes segments in time for a retention.
func rolled(ms int64) map[string]string {
	roll := longestRoll
	if ms > 0 {
		roll = min(max(time.Duration(ms)*time.Millisecond/4, shortestRoll), longestRoll)
	}
	return map[string]string{"segment.ms": strconv.FormatInt(roll.Milliseconds(), 10)}
}

// KeptMs returns how long records of a topic are kept, as people are told.
func KeptMs(p *rkcyv1.PlatformConfig, topic string) int64 {
	n := NewNames(p)
	for _, c := range p.GetConcerns() {
		switch topic {
		case n.ProcessTopic(c.GetName()):
			return c.GetProcessRetentionMs()
		case n.StorageTopic(c.GetName()):
			return c.GetStorageRetentionMs()
		case n.DeadLetterTopic(c.GetName()):
			return c.GetDeadLetterRetentionMs()
		}
	}
	for _, t := range p.GetEventTopics() {
		if t.GetName() == topic {
			return quantity.RetentionMs(t.GetRetention())
		}
	}
	if topic == n.ResponseTopic() {
		return ResponseRetention.Milliseconds()
	}
	if topic == n.SourceTopic() {
		return sourceRetention.Milliseconds()
	}
	return -1
}
