package topology

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// AllProcessors is the published value of "active_processors: all".
const AllProcessors = 0

// ActiveProcessorsText returns the published number of active processors as the platform file spells it.
func ActiveProcessorsText(p *rkcyv1.PlatformConfig) string {
	if p.GetActiveProcessors() == AllProcessors {
		return "all"
	}
	return strconv.Itoa(int(p.GetActiveProcessors()))
}

// SlotCount returns the number of slots. A slot is the unit that the consumer group assigns to a
// processor: of n slots, slot s consists of partition p of every Concern for which p%n == s. There is
// one slot for each active processor or, if all are active, for each partition number.
func SlotCount(p *rkcyv1.PlatformConfig) int32 {
	if n := p.GetActiveProcessors(); n != AllProcessors {
		return n
	}
	return MaxPartitionCount(p)
}

// MaxPartitionCount returns the largest partition count of any Concern, or 1 if there are no Concerns.
func MaxPartitionCount(p *rkcyv1.PlatformConfig) int32 {
	n := int32(1)
	for _, c := range p.GetConcerns() {
		n = max(n, c.GetPartitions())
	}
	return n
}

// RepartitionAdvice names the Concerns that have too few partitions for the given number of workers, as a remedy. It
// returns "" if there are none.
func RepartitionAdvice(p *rkcyv1.PlatformConfig, workers int32) string {
	var names []string
	for _, c := range p.GetConcerns() {
		switch {
		case c.GetPartitions() >= workers || c.GetIndexOf() != "": // an index follows its Concern
		case c.GetName() == p.GetIdempotencyCoordinator():
			names = append(names, c.GetName()+" (which stores all idempotency keys)")
		default:
			names = append(names, c.GetName())
		}
	}
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("set partitions to a multiple of %d for the busy Concerns among %s", workers, strings.Join(names, ", "))
}

// SlotTopic returns the topic whose partitions represent the given number of slots.
func (n Names) SlotTopic(slots int32) string {
	return n.Of(ReservedConcern, KindSlot, uint32(slots))
}

// slotsOf returns the number of slots of a slot topic, or 0 for any other topic.
func slotsOf(topic string) int32 {
	if _, _, _, kind, n, _ := ParseTopic(topic); kind == KindSlot {
		return int32(n) // the count is at most the largest partition count
	}
	return 0
}

// SlotPartitions returns the partitions of a process topic with n partitions that belong to the given
// slots. A slot is a partition of a slot topic, or a process partition that stands only for itself.
func SlotPartitions(slots []logrecord.TopicPartition, topic string, n int32) (tps []logrecord.TopicPartition) {
	for _, slot := range slots {
		switch count := slotsOf(slot.Topic); {
		case slot.Partition < count:
			for p := slot.Partition; p < n; p += count {
				tps = append(tps, logrecord.TopicPartition{Topic: topic, Partition: p})
			}
		case slot.Topic == topic && slot.Partition < n:
			tps = append(tps, slot)
		}
	}
	return tps
}

// SlotsOverlap reports whether different slots of the topics a and b can contain the same partition.
func SlotsOverlap(a, b string) bool { return a != b && (slotsOf(a) > 0 || slotsOf(b) > 0) }
