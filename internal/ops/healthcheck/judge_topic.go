package healthcheck

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// checkPartitions reports each published topic that is missing, or has the wrong number of partitions.
func (j *judge) checkPartitions() {
	update, recovery := j.cfg.command("platform update"), "stop all processes and run "+j.cfg.command("log recover")
	specs := topology.Topics(j.cfg.Router.Config())
	lost := slices.ContainsFunc(specs, func(spec kafka.TopicSpec) bool { // a recovery creates the other topics too
		_, exists := j.topics[spec.Name]
		return !exists && topology.IsIrreplaceable(spec.Name)
	})
	for _, spec := range specs {
		n, exists := j.topics[spec.Name]
		missing, count := fmt.Sprintf("topic %s does not exist", spec.Name),
			fmt.Sprintf("topic %s has %d partitions, but %d are published", spec.Name, n, spec.Partitions)
		switch {
		case !exists && lost:
			j.report(health.TopicUnavailable, missing, recovery)
		case !exists && spec.Name == j.cfg.Router.Names().ConfigTopic():
			j.report(health.TopicUnavailable, missing, "stop all processes, run "+update+
				", and publish the instances of config Concerns again with "+j.cfg.command("config replace"))
		case !exists:
			j.report(health.TopicUnavailable, missing, update+" creates it")
		case n == 0: // it lacks a leader, which checkReplicas reports
		case n < spec.Partitions && topology.IsIrreplaceable(spec.Name):
			j.report(health.TopicUnavailable, count, recovery)
		case n < spec.Partitions:
			j.report(health.TopicUnavailable, count, "add the missing partitions with kafka-topics --alter")
		case n > spec.Partitions && spec.Name != j.cfg.Router.Names().JournalTopic(): // see topology.JournalCount
			effect, remedy := addedPartitions(spec.Name, update)
			j.report(health.ExtraPartitions, count+effect, remedy)
		}
	}
}

// addedPartitions describes a topic to which partitions were added manually.
func addedPartitions(topic, update string) (effect, remedy string) {
	const ignored = ", and the others are ignored"
	switch _, _, concern, kind, _, own := topology.ParseTopic(topic); {
	case !own:
		return ", so the events of one instance may be split across partitions",
			"set the new number in the platform file, and run " + update
	case concern != topology.ReservedConcern && kind != topology.KindDeadLetter:
		return ignored, fmt.Sprintf(
			"to use more, change the partitions of Concern %s in the platform file and run %s, which creates new topics",
			concern, update)
	}
	return ignored, "no action is needed"
}

// reportUnchecked reports a check that has failed, unless the client lacks the permission for it.
func (j *judge) reportUnchecked(what string, err error) {
	if err != nil && !kafka.IsDenied(err) {
		j.report(health.CheckIncomplete, what+" could not be checked: "+txn.AsError(err).Message, "check that all brokers are running")
	}
}

// checkSettings reports a problem for each topic whose deletion settings were changed manually, and
// one for all topics whose message limit is too low.
func (j *judge) checkSettings() {
	drift := rollout.SettingsDrift(j.cfg.Router.Config(), j.settings.value)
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
		j.report(health.TopicSettings, fmt.Sprintf("topic %s does not have the published %s, "+
			"so the brokers may delete needed records or keep obsolete ones", topic, settings),
			j.cfg.command("platform update")+" restores the settings")
	}
	if len(low) > 0 {
		which := "topic " + low[0]
		if len(low) > 1 {
			which += fmt.Sprintf(" and %d more", len(low)-1)
		}
		j.report(health.TopicSettings, fmt.Sprintf("the %s of %s is below the published limit, so the brokers may reject records",
			kafka.SettingMessageBytes, which),
			j.cfg.command("platform update")+
				" raises it, or set kafka.max_message_bytes to the brokers' limit if they do not allow that")
	}
	j.reportUnchecked("the topic settings", j.settings.err)
}

// checkTopicIDs reports a problem if a topic that other topics depend on (see topology.IsIrreplaceable) has been deleted
// and recreated since the current version was published.
func (j *judge) checkTopicIDs() {
	err := j.topicIDs
	if txn.CodeOf(err) != errcode.FailedPrecondition {
		j.reportUnchecked("the topic IDs", err)
		return
	}
	j.problems = append(j.problems, health.DataLoss.FromError(err))
}
