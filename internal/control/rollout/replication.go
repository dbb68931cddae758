package rollout

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A platform's replication factor can rise while it runs. Each step follows from the real replicas, so any of them can be
// interrupted and repeated:
//
//  1. The update publishes the new factor, with which topics are created from then on.
//  2. It assigns more brokers to each partition that has too few, and the brokers copy the records in the background.
//  3. Once a topic's replicas are all in sync, maintenance or another update raises its min.insync.replicas, and removes
//     its flush.messages in the same request. Any earlier, the topic would reject writes, or rely on one unsynced disk.

// defaultReplication returns the replication factor of a new log whose platform file has none. It is never 2, which a
// broker that is down for a moment would otherwise choose for good.
func defaultReplication(layout kafka.Layout) int32 {
	if layout.Size() == 1 {
		return 1
	}
	return topology.SafeReplicas
}

// checkBrokers returns an error if there are too few brokers to raise the replication factor, or to create p's missing
// topics. Any other update needs no particular number, so that a release is possible while a broker is down.
func checkBrokers(p, current *rkcyv1.PlatformConfig, layout kafka.Layout) error {
	replicas, running := int(p.GetReplicationFactor()), len(layout.Running)
	if current != nil && p.GetReplicationFactor() > current.GetReplicationFactor() && running < replicas {
		return fmt.Errorf("replication_factor cannot be raised to %d while the number of running brokers is %d; start the others first",
			replicas, running)
	}
	creates := current == nil || slices.ContainsFunc(topology.Topics(p), func(spec kafka.TopicSpec) bool {
		_, exists := layout.Topics[spec.Name]
		return !exists
	})
	// Kafka also assigns new replicas to a broker that is down, and they catch up when it returns.
	if !creates || layout.Size() >= replicas && running >= topology.MinInsyncReplicas(p) {
		return nil
	}
	remedy := "start the others"
	if current == nil {
		remedy += ", or set a lower replication_factor in the platform file if there are no others"
	}
	return fmt.Errorf("new topics need %d replicas, but the number of running brokers is %d; %s", replicas, running, remedy)
}

// planReplicas adds an action that gives more replicas to the partitions that have too few.
func (u *Update) planReplicas(ctx context.Context, admin *kafka.Admin, layout kafka.Layout) error {
	// A repartitioning has enough to do, and cannot change the replication factor. The next update adds the replicas.
	if len(u.Repartitions()) > 0 || len(addReplicas(u.Wanted, layout, nil)) == 0 {
		return nil
	}
	racks, err := admin.Racks(ctx)
	if err != nil {
		return kafka.Unavailable(err)
	}
	ours, left := divideAssignments(u.Wanted, layout, addReplicas(u.Wanted, layout, racks))
	if len(ours) > 0 {
		u.Actions = append(u.Actions, Action{Kind: ActionAddReplicas, Assignments: ours})
	}
	if len(left) > 0 {
		u.Warnings = append(u.Warnings, fmt.Sprintf("Kafka's own topics have too few replicas (%s), but they serve the whole cluster, "+
			"so this update leaves them alone; %s", strings.Join(topicsOf(left), ", "), reassignmentAdvice(left)))
	}
	return nil
}

// divideAssignments separates the assignments that an update makes from those that it leaves to the cluster's operator.
// Kafka's internal topics serve every client of the cluster. They therefore grow only together with the platform's
// topics, never as a side effect of a release, and only if the cluster shows no sign of another user.
func divideAssignments(p *rkcyv1.PlatformConfig, layout kafka.Layout, all []kafka.Assignment) (ours, left []kafka.Assignment) {
	for _, a := range all {
		if slices.Contains(topology.InternalTopics(p), a.Topic) {
			left = append(left, a)
		} else {
			ours = append(ours, a)
		}
	}
	others := layout.PartitionCounts()
	for _, topic := range ownTopics(p, layout) {
		delete(others, topic)
	}
	for _, source := range p.GetSources() {
		delete(others, source.GetTopic())
	}
	if len(ours) > 0 && len(others) == 0 {
		return all, nil
	}
	return ours, left
}

// ownTopics returns the platform's topics that exist. They include those of retired generations, which are still read.
func ownTopics(p *rkcyv1.PlatformConfig, layout kafka.Layout) []string {
	prefix := topology.NewNames(p).Prefix() + "."
	return slices.DeleteFunc(slices.Sorted(maps.Keys(layout.Topics)), func(topic string) bool {
		hasEvents := slices.ContainsFunc(p.GetEventTopics(), func(t *platformv1.EventTopic) bool { return t.GetName() == topic })
		return !hasEvents && !strings.HasPrefix(topic, prefix)
	})
}

// topicsOf returns the topics of assignments that are grouped by topic.
func topicsOf(assignments []kafka.Assignment) (topics []string) {
	for _, a := range assignments {
		topics = append(topics, a.Topic)
	}
	return slices.Compact(topics)
}

// reassignmentAdvice tells an operator how to make assignments with Kafka's own tool.
func reassignmentAdvice(assignments []kafka.Assignment) string {
	list, _ := json.Marshal(assignments) // strings and numbers cannot fail
	return fmt.Sprintf(`save this line in a file for "kafka-reassign-partitions --execute --reassignment-json-file": `+
		`{"version":1,"partitions":%s}`, list)
}

// addReplicas returns new assignments for the partitions that have fewer replicas than p needs, if enough brokers are
// running. It keeps the existing replicas in their order, so no leader moves and no copy is deleted.
func addReplicas(p *rkcyv1.PlatformConfig, layout kafka.Layout, racks map[int32]string) (out []kafka.Assignment) {
	placer := replicaPlacer{running: layout.Running, racks: racks, added: map[int32]int{}}
	extend := func(topic string, want int) {
		if len(layout.Running) < want {
			return
		}
		for number, placement := range layout.Topics[topic] {
			if len(placement.Replicas) >= want {
				continue
			}
			replicas := placer.fill(placement.Replicas, want)
			out = append(out, kafka.Assignment{Topic: topic, Partition: int32(number), Replicas: replicas})
		}
	}
	for _, topic := range ownTopics(p, layout) {
		extend(topic, int(p.GetReplicationFactor()))
	}
	for _, topic := range topology.InternalTopics(p) {
		extend(topic, min(int(p.GetReplicationFactor()), topology.SafeReplicas))
	}
	return out
}

// reassign starts the copying of new replicas. A failure is only a warning: few principals may alter the cluster, and a
// release must not depend on that.
func (u *Update) reassign(ctx context.Context, admin *kafka.Admin, assignments []kafka.Assignment) {
	if len(assignments) == 0 {
		return
	}
	err := admin.Reassign(ctx, assignments)
	if err == nil {
		return
	}
	u.Warnings = append(u.Warnings, fmt.Sprintf(
		"the replicas could not be added: %v; repeat the update as a principal that may alter the cluster, or %s",
		err, reassignmentAdvice(assignments)))
}

// durabilityDrift returns the changes to a topic's settings that its real replicas call for. It never lowers
// min.insync.replicas, because the caller's version may be outdated.
func durabilityDrift(spec kafka.TopicSpec, have map[string]string, layout kafka.Layout) map[string]string {
	changes := map[string]string{}
	total, inSync := layout.Replicas(spec.Name)
	single := topology.SingleReplicaSettings(spec.Name)
	if total == 1 {
		return changedSettings(have, single)
	}
	current, err := strconv.Atoi(have[kafka.SettingMinInsync])
	wanted, _ := strconv.Atoi(spec.Config[kafka.SettingMinInsync])
	if err != nil || current >= wanted || inSync < spec.Replication {
		return changes
	}
	changes[kafka.SettingMinInsync] = strconv.Itoa(wanted)
	for name, value := range single {
		if have[name] == value {
			changes[name] = kafka.BrokerDefault
		}
	}
	return changes
}
