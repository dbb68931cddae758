package topology

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// JournalCount returns the number of partitions that the journal topic needs: one for each worker that the
// configuration can keep busy. Normally, that is one for each partition number. If all processors are active, they
// may serve different Concerns, so it is one for each process partition.
//
// The topic has more partitions if an earlier version needed more, or if the brokers are in several zones; see ZoneJournals.
func JournalCount(p *rkcyv1.PlatformConfig) int32 {
	if p.GetActiveProcessors() != AllProcessors {
		return MaxPartitionCount(p)
	}
	var n int32
	for _, c := range p.GetConcerns() {
		n += c.GetPartitions()
	}
	return max(n, 1)
}

// Journal returns the partition of the journal topic that the owner of a process partition may use. Workers with
// different partitions normally get different results. Only their speed depends on that.
func (r *Router) Journal(concern string, partition int32) logrecord.TopicPartition {
	t := r.table.Load()
	if t.config.GetActiveProcessors() == AllProcessors {
		for _, c := range t.config.GetConcerns() {
			if c.GetName() == concern {
				break
			}
			partition += c.GetPartitions()
		}
	}
	// A retired generation can have more partitions than the current one.
	return logrecord.TopicPartition{Topic: t.names.JournalTopic(), Partition: partition % JournalCount(t.config)}
}

// ZoneJournals maps each result of Router.Journal to a partition that is led in the given zone, if there is one. The
// candidates for partition n are n, n+JournalCount and so on, so workers that had different journals still do. racks
// has the zone of each broker.
//
// Only the preferred leader counts, which is the first replica. It stays the same when brokers stop and start, so
// those events never move a worker to another journal.
func ZoneJournals(p *rkcyv1.PlatformConfig, journal []kafka.Placement, racks map[int32]string, zone string) map[int32]int32 {
	chosen, count := map[int32]int32{}, JournalCount(p)
	for number, placement := range slices.Backward(journal) { // the lowest number wins, so added partitions change no choice
		if len(placement.Replicas) > 0 && racks[placement.Replicas[0]] == zone {
			chosen[int32(number)%count] = int32(number)
		}
	}
	return chosen
}
