package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// checkPartitions returns a problem for each published topic that is missing, lacks a leader, or has
// too few partitions, and a warning for each that has too many.
func (l *statusCollector) checkPartitions() (problems, warnings []string) {
	update, recovery := l.cfg.command("platform update"), "stop all processes and run "+l.cfg.command("log recover")
	specs := topology.Topics(l.cfg.Router.Config())
	lost := slices.ContainsFunc(specs, func(spec kafka.TopicSpec) bool { // a recovery creates the other topics too
		_, exists := l.topics[spec.Name]
		return !exists && topology.IsIrreplaceable(spec.Name)
	})
	for _, spec := range specs {
		n, exists := l.topics[spec.Name]
		missing, count := fmt.Sprintf("topic %s does not exist", spec.Name),
			fmt.Sprintf("topic %s has %d partitions, but %d are published", spec.Name, n, spec.Partitions)
		switch {
		case !exists && lost:
			problems = append(problems, Problem(missing, recovery))
		case !exists && spec.Name == l.cfg.Router.Names().ConfigTopic():
			problems = append(problems, Problem(missing, "stop all processes, run "+update+
				", and publish the instances of config Concerns again with "+l.cfg.command("config replace")))
		case !exists:
			problems = append(problems, Problem(missing, update+" creates it"))
		case n == 0:
			problems = append(problems, Problem(fmt.Sprintf("topic %s has a partition without a leader", spec.Name),
				"start the brokers that have its replicas"))
		case n < spec.Partitions && topology.IsIrreplaceable(spec.Name):
			problems = append(problems, Problem(count, recovery))
		case n < spec.Partitions:
			problems = append(problems, Problem(count, "add the missing partitions with kafka-topics --alter"))
		case n > spec.Partitions && spec.Name != l.cfg.Router.Names().JournalTopic(): // see topology.JournalCount
			warnings = append(warnings, addedPartitions(spec.Name, count, update))
		}
	}
	return problems, warnings
}

// addedPartitions returns the warning for a topic to which partitions were added manually.
func addedPartitions(topic, count, update string) string {
	const ignored = ", and the others are ignored"
	switch _, _, concern, kind, _, own := topology.ParseTopic(topic); {
	case !own:
		return Problem(count+", so the events of one instance may be split across partitions",
			"set the new number in the platform file, and run "+update)
	case concern != topology.ReservedConcern && kind != topology.KindDeadLetter:
		return Problem(count+ignored, fmt.Sprintf(
			"to use more, change the partitions of Concern %s in the platform file and run %s, which creates new topics",
			concern, update))
	}
	return Problem(count+ignored, "no action is needed")
}

// usable reports whether a topic has at least the given number of partitions, all with a leader.
func (l *statusCollector) usable(topic string, partitions int32) bool {
	return l.topics[topic] >= int(partitions)
}

// describeTimeout limits checkSettings and checkTopicIDs. The status is needed most while a broker is
// down, so their failures are only warnings.
const describeTimeout = 5 * time.Second

// unchecked returns the warning for a check that failed, or none if the client lacks the permission.
func unchecked(what string, err error) []string {
	if err == nil || kafka.IsDenied(err) {
		return nil
	}
	return []string{Problem(what+" could not be checked: "+txn.AsError(err).Message, "check that all brokers are running")}
}

// checkSettings returns a problem for each topic whose deletion settings were changed manually, and
// one for all topics whose message limit is too low.
func (l *statusCollector) checkSettings(ctx context.Context) (problems, warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	drift, err := rollout.Drift(ctx, l.admin, l.cfg.Router.Config())
	var low []string
	for _, topic := range slices.Sorted(maps.Keys(drift)) {
		if drift[topic][kafka.SettingMessageBytes] != "" {
			low = append(low, topic)
		}
		delete(drift[topic], kafka.SettingMessageBytes)
		if len(drift[topic]) == 0 {
			continue
		}
		settings := strings.Join(slices.Sorted(maps.Keys(drift[topic])), " and ")
		problems = append(problems, Problem(fmt.Sprintf("topic %s does not have the published %s, "+
			"so the brokers may delete needed records or keep obsolete ones", topic, settings),
			l.cfg.command("platform update")+" restores the settings"))
	}
	if len(low) > 0 {
		which := "topic " + low[0]
		if len(low) > 1 {
			which += fmt.Sprintf(" and %d more", len(low)-1)
		}
		problems = append(problems,
			Problem(fmt.Sprintf("the %s of %s is below the published limit, so the brokers may reject records",
				kafka.SettingMessageBytes, which),
				l.cfg.command("platform update")+
					" raises it, or set kafka.max_message_bytes to the brokers' limit if they do not allow that"))
	}
	return problems, unchecked("the topic settings", err)
}

// checkTopicIDs returns a problem if a topic that other topics depend on (see topology.IsIrreplaceable)
// has been deleted and recreated since version was published. It detects this by comparing Kafka topic
// IDs.
func (l *statusCollector) checkTopicIDs(ctx context.Context, version *rkcyv1.PlatformVersion) (problems, warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	err := registry.CheckTopics(ctx, l.admin, version)
	if txn.CodeOf(err) != errcode.FailedPrecondition {
		return nil, unchecked("the topic IDs", err)
	}
	cause, remedy, _ := strings.Cut(txn.AsError(err).Message, "; ")
	return []string{Problem(cause, remedy)}, nil
}
