package registry

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// OffsetGuard detects lost or reset offsets for a reader whose position is stored only in its
// consumer group: a source, a change handler or an event publisher. The platform topic records
// which partitions the reader has started, so that such an offset is not mistaken for a first
// start. See docs/design/limits.md#retention.
//
// Before it processes the records of a partition, the reader must do the following, in order: call Check;
// commit an offset with non-empty metadata, unless the group already has one; and call RecordStart.
// Kafka's offset-reset tools write no metadata, which is how Check recognizes a reset offset.
type OffsetGuard struct {
	Log   kafka.Config
	Names topology.Names
	// State returns the latest state that the process has read. It may lag, or return nil.
	State func() *State
	// Reader identifies the guarded reader, in the form that the pause and resume commands use: the Source field
	// is set for a source, and the Target field for any other reader. After an operator resumes this scope, the
	// guard accepts offsets that have been reset.
	Reader *rkcyv1.PauseScope
	Group  string
}

// Check returns an error for each partition in which the reader must not start at the committed position.
func (g *OffsetGuard) Check(
	ctx context.Context, committed map[logrecord.TopicPartition]kafka.Position,
) (map[logrecord.TopicPartition]error, error) {
	unverified := maps.Clone(committed)
	maps.DeleteFunc(unverified, func(_ logrecord.TopicPartition, at kafka.Position) bool { return at.IsGenuine() })
	// A lagging state can lack a start, but cannot invent one. It is therefore good enough to refuse, but not to
	// accept.
	if refusals := g.refusals(g.State(), unverified); len(refusals) == len(unverified) {
		return refusals, nil
	}
	s, err := Read(ctx, g.Log, g.Names) // reread the topic, since the cached state may be missing a recent start
	if err != nil {
		return nil, err
	}
	return g.refusals(s, unverified), nil
}

// refusals takes positions that are missing or were reset, and returns an error for each partition
// that the reader has started before. A reset position is accepted if an operator has since resumed
// the reader.
func (g *OffsetGuard) refusals(s *State, positions map[logrecord.TopicPartition]kafka.Position) map[logrecord.TopicPartition]error {
	out := map[logrecord.TopicPartition]error{}
	for tp, at := range positions {
		switch started, resumed := s.started(g.Group, tp); {
		case !started:
		case at.Offset < 0:
			out[tp] = fmt.Errorf("the offset of group %s in %s[%d] has expired or was deleted, so records could be skipped or repeated; %s",
				g.Group, tp.Topic, tp.Partition, g.Remedy())
		case !resumed:
			out[tp] = fmt.Errorf("the offset of group %s in %s[%d] was reset to %d, so records could be skipped or repeated; %s",
				g.Group, tp.Topic, tp.Partition, at.Offset, g.Remedy())
		}
	}
	return out
}

// Remedy returns instructions for an operator on how to set the reader's offsets.
func (g *OffsetGuard) Remedy() string {
	flag := "--target " + g.Reader.GetTarget()
	if g.Reader.GetSource() != "" {
		flag = "--source " + g.Reader.GetSource()
	}
	return fmt.Sprintf(`run "platform pause %s", set the correct offsets with kafka-consumer-groups --reset-offsets, `+
		`and run "platform resume %[1]s"`, flag)
}

// RecordStart records that the reader has committed positions in some partitions of a topic.
func (g *OffsetGuard) RecordStart(ctx context.Context, topic string, partitions []int32) error {
	s := g.State()
	start := &rkcyv1.ReaderStart{Reader: g.Reader, Group: g.Group, Topic: topic}
	for _, p := range partitions {
		if started, resumed := s.started(g.Group, logrecord.TopicPartition{Topic: topic, Partition: p}); !started || resumed {
			start.Partitions = append(start.Partitions, p)
		}
	}
	if len(start.GetPartitions()) == 0 {
		return nil
	}
	return Append(ctx, g.Log, g.Names, "start", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_ReaderStart{ReaderStart: start}})
}

// FirstOffsets returns the offsets at which the reader begins in a topic, indexed by partition. If none are
// recorded, it records the result of propose. If several processes do so at once, all get the first proposal in the log.
func (g *OffsetGuard) FirstOffsets(ctx context.Context, topic string, propose func(context.Context) ([]int64, error)) ([]int64, error) {
	if first := g.State().firstOffsets(g.Group, topic); len(first) > 0 {
		return first, nil
	}
	proposed, err := propose(ctx)
	if err != nil {
		return nil, err
	}
	start := &rkcyv1.ReaderStart{Reader: g.Reader, Group: g.Group, Topic: topic, FirstOffsets: proposed}
	if err := Append(ctx, g.Log, g.Names,
		"start", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_ReaderStart{ReaderStart: start}}); err != nil {
		return nil, err
	}
	s, err := Read(ctx, g.Log, g.Names)
	if err != nil {
		return nil, err
	}
	first := s.firstOffsets(g.Group, topic)
	if len(first) == 0 {
		return nil, fmt.Errorf("the first offsets of group %s in topic %s were not recorded", g.Group, topic)
	}
	return first, nil
}

// firstOffsets returns the offsets at which a group began in a topic, or nil if none are recorded. s may be nil.
func (s *State) firstOffsets(group, topic string) []int64 {
	if s == nil || s.startIndex(group, topic) < 0 {
		return nil
	}
	return s.starts[s.startIndex(group, topic)].GetFirstOffsets()
}

// HasStarted reports whether a group's start in a partition is recorded. s may be nil.
func (s *State) HasStarted(group string, tp logrecord.TopicPartition) bool {
	started, _ := s.started(group, tp)
	return started
}

// started reports whether a group has ever started a partition, and whether an operator has resumed
// its reader since the last start. s may be nil.
func (s *State) started(group string, tp logrecord.TopicPartition) (started, resumed bool) {
	if s == nil {
		return false, false
	}
	i := s.startIndex(group, tp.Topic)
	if i < 0 {
		return false, false
	}
	return slices.Contains(s.starts[i].GetPartitions(), tp.Partition), slices.Contains(s.starts[i].GetResumedPartitions(), tp.Partition)
}

func (s *State) startIndex(group, topic string) int {
	return slices.IndexFunc(s.starts, func(r *rkcyv1.ReaderStart) bool { return r.GetGroup() == group && r.GetTopic() == topic })
}

// addStart merges a record into the entry for its group and topic.
func (s *State) addStart(r *rkcyv1.ReaderStart) {
	i := s.startIndex(r.GetGroup(), r.GetTopic())
	if i < 0 {
		s.starts = append(s.starts, r)
		return
	}
	merged := proto.CloneOf(s.starts[i])
	merged.Partitions = slices.Compact(slices.Sorted(slices.Values(slices.Concat(merged.GetPartitions(), r.GetPartitions()))))
	// A resume permits one reset. Once the reader has started from it, the next reset is refused again.
	merged.ResumedPartitions = slices.DeleteFunc(merged.GetResumedPartitions(), func(p int32) bool {
		return slices.Contains(r.GetPartitions(), p)
	})
	// The first proposal wins; see FirstOffsets.
	if len(merged.GetFirstOffsets()) == 0 {
		merged.FirstOffsets = r.GetFirstOffsets()
	}
	s.starts[i] = merged
}

// resumeStarts records that an operator has resumed the readers in scope. The next time they start,
// OffsetGuard accepts group offsets that have been reset.
func (s *State) resumeStarts(scope *rkcyv1.PauseScope) {
	for i, r := range s.starts {
		if r.GetReader().GetSource() == scope.GetSource() && r.GetReader().GetTarget() == scope.GetTarget() {
			s.starts[i] = proto.CloneOf(r)
			s.starts[i].ResumedPartitions = slices.Clone(r.GetPartitions())
		}
	}
}

// pruneStarts drops the entries of readers that have been removed from the configuration.
func (s *State) pruneStarts(config *rkcyv1.PlatformConfig) {
	names := topology.NewNames(config)
	s.starts = slices.DeleteFunc(s.starts, func(r *rkcyv1.ReaderStart) bool {
		if name := r.GetReader().GetSource(); name != "" {
			return !slices.ContainsFunc(config.GetSources(), func(c *platformv1.Source) bool {
				return c.GetName() == name && c.GetTopic() == r.GetTopic()
			})
		}
		target := r.GetReader().GetTarget()
		return !slices.ContainsFunc(config.GetConcerns(), func(c *rkcyv1.ConcernConfig) bool {
			return names.ReaderGroup(c, target) == r.GetGroup() && slices.Contains(topology.Readers(config, c), target)
		})
	})
}
