package kafka

import (
	"context"
	"maps"
	"slices"
	"strings"
)

// The internal topics of Kafka. The leader of one of their partitions is the coordinator of some consumer groups, or of
// some Kafka transactions.
const (
	OffsetsTopic      = "__consumer_offsets"
	TransactionsTopic = "__transaction_state"
)

// Layout says which brokers are running, and which of them hold each partition.
type Layout struct {
	// Running lists the IDs of the running brokers, in ascending order.
	Running []int32
	// Topics holds the partitions of each topic that the client may see, by number. It includes Kafka's internal topics.
	Topics map[string][]Placement
}

// Placement names the brokers of one partition.
type Placement struct {
	// Leader is negative if the partition has none.
	Leader           int32
	Replicas, InSync []int32
}

// Layout returns the current layout of the cluster.
func (a *Admin) Layout(ctx context.Context) (Layout, error) {
	meta, err := a.metadata(ctx, nil, true)
	if err != nil {
		return Layout{}, err
	}
	l := Layout{Topics: map[string][]Placement{}}
	for _, b := range meta.Brokers {
		l.Running = append(l.Running, b.ID)
	}
	slices.Sort(l.Running)
	for name, t := range meta.Topics {
		byNumber := map[int32]Placement{}
		for _, p := range t.Partitions {
			byNumber[p.ID] = Placement{Leader: p.Leader, Replicas: p.Replicas, InSync: p.Isrs}
		}
		l.Topics[name] = nil
		for _, number := range slices.Sorted(maps.Keys(byNumber)) {
			l.Topics[name] = append(l.Topics[name], byNumber[number])
		}
	}
	return l, nil
}

// Down returns the IDs of the brokers that hold a replica but are not running, in ascending order. The metadata has no
// other trace of a stopped broker.
func (l Layout) Down() []int32 {
	down := map[int32]bool{}
	for _, partitions := range l.Topics {
		for _, p := range partitions {
			for _, id := range p.Replicas {
				if !slices.Contains(l.Running, id) {
					down[id] = true
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(down))
}

// Size returns the number of brokers, including those that are down.
func (l Layout) Size() int { return len(l.Running) + len(l.Down()) }

// Replicas returns the fewest replicas, and the fewest in-sync replicas, that any partition of a topic has. Both are 0
// for an unknown topic.
func (l Layout) Replicas(topic string) (total, inSync int) {
	for i, p := range l.Topics[topic] {
		if i == 0 {
			total, inSync = len(p.Replicas), len(p.InSync)
		}
		total, inSync = min(total, len(p.Replicas)), min(inSync, len(p.InSync))
	}
	return total, inSync
}

// LacksLeader reports whether a partition of the topic has no leader.
func (l Layout) LacksLeader(topic string) bool {
	return slices.ContainsFunc(l.Topics[topic], func(p Placement) bool { return p.Leader < 0 })
}

// PartitionCounts returns the partition count of every topic except Kafka's internal ones. The count is 0 if any
// partition of the topic has no leader.
func (l Layout) PartitionCounts() map[string]int {
	counts := map[string]int{}
	for topic, partitions := range l.Topics {
		switch {
		case strings.HasPrefix(topic, "__"):
		case l.LacksLeader(topic):
			counts[topic] = 0
		default:
			counts[topic] = len(partitions)
		}
	}
	return counts
}
