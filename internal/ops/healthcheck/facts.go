package healthcheck

import (
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// facts holds what a check has learned about the platform.
type facts struct {
	cfg *Config
	// deep is set if the facts include those of the slow checks.
	deep bool

	layout kafka.Layout
	// topics holds the number of partitions of each topic, or 0 if one of them has no leader.
	topics    map[string]int
	state     *registry.State
	alive     map[string]bool
	databases []databaseState
	positions positions

	// settings holds the settings of the platform's topics.
	settings answer[topicSettings]
	// foreignSettings holds the settings of Kafka's internal topics and the topics of sources, if they could be read.
	foreignSettings topicSettings
	machines        answer[kafka.Machines]
	// topicIDs is the result of registry.CheckTopics.
	topicIDs error

	// fileProblems is collected only by a deep check.
	fileProblems []*rkcyv1.Problem
}

// answer is the result of a query whose failure does not fail the check.
type answer[T any] struct {
	value T
	err   error
}

// topicSettings maps the names of topics to their settings.
type topicSettings = map[string]map[string]string

// positions holds the watermarks and group offsets of all usable partitions.
type positions struct {
	// groups holds the description of each consumer group, by name.
	groups map[string]kafka.GroupInfo
	// committed holds the offsets of each group.
	committed map[string]map[logrecord.TopicPartition]int64
	// leases holds the processors' commits on the state partitions, whose metadata reports their load.
	leases map[logrecord.TopicPartition]kafka.Position
	// low and end hold the low and high watermarks.
	low, end map[logrecord.TopicPartition]int64
	// handlerErrors holds the current errors of each change handler, by consumer group.
	handlerErrors map[string][]string
	// backlog holds the number of unprocessed records of each group, for lags up to countLimit.
	backlog map[string]map[logrecord.TopicPartition]int64
	// uncounted is set if the records could not be read in time, so that backlog is incomplete.
	uncounted bool
	// appliedSequence holds the sequence number of the last change that each storage or change
	// handler group has applied.
	appliedSequence map[string]map[logrecord.TopicPartition]uint64
	// lastSequence holds the highest sequence number read from each partition.
	lastSequence map[logrecord.TopicPartition]uint64
	// ages holds the age of the first change that each group of appliedSequence has yet to apply.
	ages map[string]map[logrecord.TopicPartition]time.Duration
	// unavailable holds a retired topic that a reader needs but cannot read, by Concern and reader.
	unavailable map[[2]string]string
}

// databaseState is the result of checking one storage target.
type databaseState struct {
	status *adminv1.DatabaseStatus
	// position is nil if the database was not reached.
	position *storageapi.Position
	// written is the result of Database.Written.
	written  uint64
	problems []*rkcyv1.Problem
}

// positionOf returns the position of a target's database, or nil if it was not reached.
func positionOf(databases []databaseState, target string) *storageapi.Position {
	for _, d := range databases {
		if d.status.GetTarget() == target {
			return d.position
		}
	}
	return nil
}

// usable reports whether a topic has at least the given number of partitions, all with a leader.
func (f *facts) usable(topic string, partitions int32) bool {
	return f.topics[topic] >= int(partitions)
}

// members returns the sorted client IDs of a group's members.
func (f *facts) members(group string) []string {
	clients := map[string]bool{}
	for _, m := range f.positions.groups[group].Members {
		clients[m.ClientID] = true
	}
	return slices.Sorted(maps.Keys(clients))
}

// isUndefined reports whether processors are running, but none of their programs defines a Concern, as after a rollback.
func (f *facts) isUndefined(concern string) bool {
	var defined []string
	for _, m := range f.state.Members() {
		if f.alive[m.GetId()] {
			defined = slices.Concat(defined, m.GetConcerns(), m.GetExcludedConcerns())
		}
	}
	return len(defined) > 0 && !slices.Contains(defined, concern)
}

// countLimit returns the largest lag of a group, in offsets, for which the records are counted exactly. Counting
// requires reading them, because hundreds may share an offset. Sequence numbers give a close estimate for less.
func (f *facts) countLimit(group string) int64 {
	if f.positions.appliedSequence[group] != nil {
		return 200
	}
	return 2000
}

// lag returns the number of records that a group has yet to process. Above countLimit it returns an
// estimate, from sequence numbers if possible and otherwise from offsets.
func (f *facts) lag(group string, tp logrecord.TopicPartition) (n int64, exact bool) {
	if n := f.positions.end[tp] - f.position(group, tp); n > f.countLimit(group) || n > 0 && f.positions.uncounted {
		if has, known := f.positions.appliedSequence[group][tp]; known {
			n = max(n, int64(f.positions.lastSequence[tp]-has)) // negative if the last record is a late duplicate
		}
		return n, false
	}
	return f.positions.backlog[group][tp], true
}

// age returns the age of the first change that a group has yet to apply, or 0 if there is none.
func (f *facts) age(group string, tp logrecord.TopicPartition) time.Duration {
	if n, _ := f.lag(group, tp); n <= 0 { // any unprocessed records are only the copies of a repartitioning
		return 0
	}
	return f.positions.ages[group][tp]
}

func (f *facts) position(group string, tp logrecord.TopicPartition) int64 {
	return max(f.positions.committed[group][tp], f.positions.low[tp], 0)
}
