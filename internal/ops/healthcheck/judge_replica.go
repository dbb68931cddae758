package healthcheck

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// minFreePercent is the share of a broker's disk that must be free.
const minFreePercent = 15

// ownTopics returns the platform's topics that exist.
func (f *facts) ownTopics() (topics []string) {
	for _, spec := range topology.Topics(f.cfg.Router.Config()) {
		topics = append(topics, spec.Name)
	}
	return f.existing(topics)
}

// internalTopics returns those of Kafka's internal topics that the platform uses, if they exist and are visible.
func (f *facts) internalTopics() []string {
	return f.existing(topology.InternalTopics(f.cfg.Router.Config()))
}

// sourceTopics returns the topics of sources that exist.
func (f *facts) sourceTopics() (topics []string) {
	for _, source := range f.cfg.Router.Config().GetSources() {
		topics = append(topics, source.GetTopic())
	}
	slices.Sort(topics)
	return f.existing(slices.Compact(topics))
}

// neededTopics returns all topics on which the platform depends.
func (f *facts) neededTopics() []string {
	return slices.Concat(f.ownTopics(), f.internalTopics(), f.sourceTopics())
}

func (f *facts) existing(topics []string) []string {
	return slices.DeleteFunc(topics, func(topic string) bool { return len(f.layout.Topics[topic]) == 0 })
}

// topicsText names topics, and abbreviates the platform's own if the list has them all.
func (f *facts) topicsText(topics []string) string {
	own := f.ownTopics()
	others := slices.DeleteFunc(slices.Clone(topics), func(topic string) bool { return slices.Contains(own, topic) })
	if len(own) > 1 && len(topics)-len(others) == len(own) {
		topics = append([]string{"all topics of the platform"}, others...)
	}
	return strings.Join(topics, ", ")
}

// startBrokers returns the remedy for replicas that are missing.
func (f *facts) startBrokers() string {
	if down := f.layout.Down(); len(down) > 0 {
		return fmt.Sprintf("start the brokers %v, or replace them with kafka-reassign-partitions", down)
	}
	return "wait for the replicas to catch up, and read the logs of the brokers if they do not"
}

// minInsync returns the number of replicas without which a topic accepts no record.
func (f *facts) minInsync(topic string) int {
	settings := f.settings.value[topic]
	if settings == nil {
		settings = f.foreignSettings[topic]
	}
	n, err := strconv.Atoi(settings[kafka.SettingMinInsync])
	switch {
	case err == nil:
	case slices.Contains(f.ownTopics(), topic):
		n = topology.MinInsyncReplicas(f.cfg.Router.Config())
	default:
		n = 1
	}
	total, _ := f.layout.Replicas(topic)
	return min(n, total) // as Kafka 4 does
}

// checkReplicas reports the topics that lack some of their replicas at the moment.
func (j *judge) checkReplicas() {
	var stopped, behind []string
	for _, topic := range slices.Concat(j.ownTopics(), j.internalTopics()) {
		switch _, inSync := j.layout.Replicas(topic); {
		case inSync < j.minInsync(topic), j.layout.LacksLeader(topic):
			stopped = append(stopped, topic)
		case slices.ContainsFunc(j.layout.Topics[topic], func(p kafka.Placement) bool { return len(p.InSync) < len(p.Replicas) }):
			behind = append(behind, topic)
		}
	}
	if len(stopped) > 0 {
		j.report(health.TopicUnavailable, "too few replicas are in sync to write to "+j.topicsText(stopped), j.startBrokers())
	}
	if len(behind) > 0 {
		j.report(health.ReplicasBehind, "some replicas are not in sync in "+j.topicsText(behind), j.startBrokers())
	}
}

// checkRedundancy reports whatever the loss of a single broker would stop, even if all of them are running now.
func (j *judge) checkRedundancy() {
	if j.layout.Size() == 1 {
		if j.deep {
			j.report(health.OneBroker, "there is only one broker, so the loss of its disk loses what the databases lack",
				"keep backups on another machine, or grow to three brokers")
		}
		return
	}
	if n := j.machines.value.Controllers; n > 0 && n < topology.SafeReplicas {
		j.report(health.NoRedundancy, fmt.Sprintf("the number of Kafka's controllers is %d, so the loss of one stops the cluster", n),
			"bring it to three with kafka-metadata-quorum add-controller")
	}
	fragile := slices.DeleteFunc(j.neededTopics(), func(topic string) bool {
		total, _ := j.layout.Replicas(topic)
		return total > j.minInsync(topic)
	})
	if len(fragile) == 0 {
		return
	}
	remedy := "run " + j.cfg.command("platform update") + ", which adds the missing replicas or prints how to"
	if j.cfg.Router.Config().GetReplicationFactor() < topology.SafeReplicas {
		remedy = "start at least three brokers, set replication_factor to 3, and " + remedy
	}
	if slices.ContainsFunc(fragile, func(topic string) bool { return slices.Contains(j.sourceTopics(), topic) }) {
		remedy += ", except to the topics of sources, which need kafka-reassign-partitions"
	}
	if slices.ContainsFunc(fragile, func(topic string) bool { return j.minInsync(topic) >= topology.SafeReplicas }) {
		remedy += "; lower any min.insync.replicas that demands all replicas with kafka-configs"
	}
	j.report(health.NoRedundancy, "the loss of one broker can stop these topics, which have no more replicas than their "+
		"min.insync.replicas: "+j.topicsText(fragile), remedy)
}

// checkDurability reports the topics from which the brokers could lose acknowledged records.
func (j *judge) checkDurability() {
	p := j.cfg.Router.Config()
	var unsynced, unreplicated []string
	for _, topic := range j.ownTopics() {
		total, _ := j.layout.Replicas(topic)
		have, known := j.settings.value[topic][kafka.SettingFlushMessages]
		want, needed := topology.SingleReplicaSettings(topic)[kafka.SettingFlushMessages]
		if total == 1 && known && needed && have != want {
			unsynced = append(unsynced, topic)
		}
		if total < int(p.GetReplicationFactor()) || j.minInsync(topic) < topology.MinInsyncReplicas(p) {
			unreplicated = append(unreplicated, topic)
		}
	}
	update := j.cfg.command("platform update")
	if len(unsynced) > 0 {
		j.report(health.NotDurable, "a power loss can lose acknowledged transactions, because these topics have a single replica "+
			"that is not synced to disk: "+j.topicsText(unsynced), update+" sets flush.messages=1")
	}
	if len(unreplicated) > 0 {
		j.report(health.NotDurable, fmt.Sprintf("these topics do not have the published %d replicas with min.insync.replicas=%d: %s",
			p.GetReplicationFactor(), topology.MinInsyncReplicas(p), j.topicsText(unreplicated)),
			update+" adds any missing replicas, and maintenance raises the setting once all are in sync")
	}
}

// checkDisks warns before the disk of a broker is full, which stops that broker.
func (j *judge) checkDisks() {
	for _, d := range j.machines.value.Disks {
		if d.FreeBytes < d.TotalBytes/100*minFreePercent {
			j.report(health.DiskNearlyFull, fmt.Sprintf("the disk of broker %d, with %s, has only %d of %d MiB free",
				d.Broker, d.Dir, d.FreeBytes>>20, d.TotalBytes>>20),
				"enlarge the disk, or lower retention.storage; a storage target or change handler that lags also keeps records")
		}
	}
	if j.deep { // the query always fails if the security settings are in kafka.extra, which must not raise an alert
		j.reportUnchecked("the disks of the brokers", j.machines.err)
	}
}
