package topology

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ResponseRetention is the retention of replies. An edge reads them within the timeout of their request.
const ResponseRetention = time.Hour

// sourceRetention is the retention of the source topic, which holds the dead-lettered records of sources that
// an operator has redriven.
const sourceRetention = 7 * quantity.Day

// Brokers delete only whole segments, and never the active one, so a partition can exceed its
// retention by one segment.
const (
	// stateSegment is small, because state partitions are numerous and hold little live data. Confluent Cloud
	// requires 50 MiB.
	stateSegment = 64 << 20
	// journalSegment is larger than the largest record.
	journalSegment = 128 << 20
	// largeSegment is for all other topics. The brokers' default is 1 GiB.
	largeSegment = 256 << 20
	// A segment is rolled after a quarter of the retention, within these bounds. With the brokers'
	// default, a quiet partition would keep its records for an extra week.
	shortestRoll, longestRoll = 10 * time.Minute, 7 * quantity.Day
	// workingRoll is the time after which a segment of a state topic or journal is rolled. These topics
	// have no retention period, but need their records only briefly.
	workingRoll = 6 * time.Hour
)

// Topics returns every topic that a configuration needs.
func Topics(p *rkcyv1.PlatformConfig) []kafka.TopicSpec {
	n := NewNames(p)
	spec := func(name string, partitions int32, config map[string]string) kafka.TopicSpec {
		all := map[string]string{
			"cleanup.policy":      "delete",
			"retention.ms":        "-1",
			"retention.bytes":     "-1",
			"max.message.bytes":   strconv.Itoa(MessageBytes(p)),
			"min.insync.replicas": strconv.Itoa(MinInsyncReplicas(p)),
			"segment.bytes":       strconv.Itoa(largeSegment),
		}
		maps.Copy(all, config)
		if p.GetReplicationFactor() == 1 {
			maps.Copy(all, SingleReplicaSettings(name))
		}
		return kafka.TopicSpec{Name: name, Partitions: int(partitions), Replication: int(p.GetReplicationFactor()), Config: all}
	}
	roll := strconv.FormatInt(quantity.CeilMs(workingRoll), 10)
	// The platform and config topics are not compacted. If two records have the same version, the
	// first wins, but compaction would keep the last.
	specs := []kafka.TopicSpec{
		spec(n.PlatformTopic(), 1, nil),
		spec(n.ConfigTopic(), 1, nil),
		spec(n.SlotTopic(SlotCount(p)), SlotCount(p), nil),
		// Trimmed by maintenance, once no checkpoint needs the commits.
		spec(n.JournalTopic(), JournalCount(p), map[string]string{"segment.bytes": strconv.Itoa(journalSegment), "segment.ms": roll}),
		// Trimmed by maintenance, along with the storage topics.
		spec(n.CutTopic(), 1, segmentRoll(CutRetentionMs(p))),
		spec(n.ResponseTopic(), 1, expiry(quantity.CeilMs(ResponseRetention))),
	}
	if len(p.GetSources()) > 0 {
		specs = append(specs, spec(n.SourceTopic(), 1, expiry(quantity.CeilMs(sourceRetention))))
	}
	for _, c := range p.GetConcerns() {
		specs = append(specs,
			// Trimmed by maintenance, once the processors have read the records.
			spec(n.ProcessTopic(c.GetName()), c.GetPartitions(), segmentRoll(ProcessRetentionMs(c))),
			// Trimmed by the partition's owner, after a snapshot.
			spec(n.StateTopic(c.GetName()), c.GetPartitions(),
				map[string]string{"segment.bytes": strconv.Itoa(stateSegment), "segment.ms": roll}),
			// Trimmed by maintenance, once every target has applied the changes.
			spec(n.StorageTopic(c.GetName()), c.GetPartitions(), segmentRoll(c.GetStorageRetentionMs())),
			spec(n.DeadLetterTopic(c.GetName()), 1, expiry(c.GetDeadLetterRetentionMs())),
		)
	}
	for _, t := range p.GetEventTopics() {
		specs = append(specs, spec(t.GetName(), t.GetPartitions(), expiry(quantity.RetentionMs(t.GetRetention()))))
	}
	return slices.Clip(specs)
}

// InternalTopics returns those of Kafka's own topics without which the platform stops.
func InternalTopics(p *rkcyv1.PlatformConfig) []string {
	if len(p.GetEventTopics()) > 0 { // only events are written in Kafka transactions
		return []string{kafka.OffsetsTopic, kafka.TransactionsTopic}
	}
	return []string{kafka.OffsetsTopic}
}

// SafeReplicas is the lowest number of replicas of which a majority survives the loss of one.
const SafeReplicas = 3

// EnvNoFlush names an environment variable for tests and benchmarks. If it is "1", a single replica need not be synced to
// disk, and a power loss can lose acknowledged transactions.
const EnvNoFlush = "RKCY_UNSAFE_NO_FLUSH"

// SingleReplicaSettings returns the additional settings of a topic that has only one replica. Kafka relies on replicas
// to survive a power loss, and by default acknowledges a record before it is on disk.
func SingleReplicaSettings(topic string) map[string]string {
	if os.Getenv(EnvNoFlush) == "1" {
		return nil
	}
	settings := map[string]string{kafka.SettingFlushMessages: "1"}
	if _, _, _, kind, _, own := ParseTopic(topic); own && kind == KindJournal {
		// Each new index entry makes the append wait for two more files to be synced. A sparse index slows down each
		// fetch instead, but without followers only a takeover reads the journal.
		settings["index.interval.bytes"] = strconv.Itoa(1 << 20)
	}
	return settings
}

// MinInsyncReplicas returns the number of replicas that must be in sync for a topic to accept records: a majority.
func MinInsyncReplicas(p *rkcyv1.PlatformConfig) int { return int(p.GetReplicationFactor())/2 + 1 }

// ProcessRetentionMs returns how long a Concern's process topic keeps the records that have been processed. Only
// operators read those, so a week is enough. They must not outlast the changes, or they would delay an erasure.
func ProcessRetentionMs(c *rkcyv1.ConcernConfig) int64 {
	week := quantity.CeilMs(7 * quantity.Day)
	if c.GetStorageRetentionMs() <= 0 { // unlimited
		return week
	}
	return min(c.GetStorageRetentionMs(), week)
}

// CutRetentionMs returns the retention of the cut topic in ms, or -1 if it is unlimited. It is the
// longest retention of any storage topic, because a storage worker needs the cut reports that cover a
// change in order to apply it.
func CutRetentionMs(p *rkcyv1.PlatformConfig) (ms int64) {
	for _, c := range p.GetConcerns() {
		if c.GetStorageRetentionMs() <= 0 {
			return -1
		}
		ms = max(ms, c.GetStorageRetentionMs())
	}
	return ms
}

// expiry returns the settings of a topic whose records the brokers may delete by age, whether
// or not they have been read.
func expiry(ms int64) map[string]string {
	config := segmentRoll(ms)
	config["retention.ms"] = strconv.FormatInt(ms, 10)
	return config
}

// segmentRoll returns the segment.ms setting for a retention of ms.
func segmentRoll(ms int64) map[string]string {
	roll := longestRoll
	if ms > 0 {
		roll = min(max(time.Duration(ms)*time.Millisecond/4, shortestRoll), longestRoll)
	}
	return map[string]string{"segment.ms": strconv.FormatInt(quantity.CeilMs(roll), 10)}
}

// RetentionMs returns a topic's effective retention in ms, whether the brokers or maintenance enforce
// it. It returns -1 if records are not deleted by age.
func RetentionMs(p *rkcyv1.PlatformConfig, topic string) int64 {
	n := NewNames(p)
	for _, c := range p.GetConcerns() {
		switch topic {
		case n.ProcessTopic(c.GetName()):
			return ProcessRetentionMs(c)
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
	if topic == n.CutTopic() {
		return CutRetentionMs(p)
	}
	if topic == n.ResponseTopic() {
		return quantity.CeilMs(ResponseRetention)
	}
	if topic == n.SourceTopic() {
		return quantity.CeilMs(sourceRetention)
	}
	return -1
}
