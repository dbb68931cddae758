package generation

import (
	"context"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Progress uses consumer group offsets to determine how far retired generations have been read.
type Progress struct {
	admin *kafka.Admin
	names topology.Names
	state *registry.State
	// topics holds the partition count of each topic that existed when the Progress was created. It is nil if no
	// generation is retired.
	topics map[string]int
}

// NewProgress returns the Progress of the platform that config describes. state is the state of the
// platform topic, which records the partitions that each change handler has started to read. It may be
// outdated or nil; the only effect is that Passed may return true later than it otherwise would.
func NewProgress(ctx context.Context, admin *kafka.Admin, config *rkcyv1.PlatformConfig, state *registry.State) (p *Progress, err error) {
	p = &Progress{admin: admin, names: topology.NewNames(config), state: state}
	if slices.ContainsFunc(topology.WithDeleted(config), func(c *rkcyv1.ConcernConfig) bool { return len(c.GetRetired()) > 0 }) {
		p.topics, err = admin.Topics(ctx)
	}
	return p, err
}

// withProgress calls fn with a Progress on a temporary connection.
func withProgress(
	ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, state *registry.State, fn func(*Progress) error,
) error {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return err
	}
	defer admin.Close()
	p, err := NewProgress(ctx, admin, config, state)
	if err != nil {
		return err
	}
	return fn(p)
}

// Exists reports whether a topic of a retired generation existed when p was created.
func (p *Progress) Exists(topic string) bool {
	_, ok := p.topics[topic]
	return ok
}

// Passed reports whether all the named storage targets and change handlers have applied every
// change in a retired generation of c. If the storage topic no longer exists, it returns true,
// because the topic is deleted only after that point. If the topic exists and no readers are named,
// it returns false.
func (p *Progress) Passed(ctx context.Context, c *rkcyv1.ConcernConfig, r *rkcyv1.RetiredGeneration, readers ...string) (bool, error) {
	for _, reader := range readers {
		if tps, err := p.unfinishedIn(ctx, c, r, reader); err != nil || len(tps) > 0 {
			return false, err
		}
	}
	return len(readers) > 0 || !p.Exists(p.names.Of(c.GetName(), topology.KindStorage, r.GetGeneration())), nil
}

// Unfinished returns the storage partitions of c that a reader has yet to finish, oldest generation first: those of
// retired generations that have changes which it has not applied, and all of the current generation.
func (p *Progress) Unfinished(ctx context.Context, c *rkcyv1.ConcernConfig, reader string) (tps []logrecord.TopicPartition, err error) {
	for _, r := range c.GetRetired() {
		own, err := p.unfinishedIn(ctx, c, r, reader)
		if err != nil {
			return nil, err
		}
		tps = append(tps, own...)
	}
	return append(tps, logrecord.Partitions(p.names.StorageTopic(c.GetName()), c.GetPartitions())...), nil
}

// unfinishedIn returns the storage partitions of a retired generation that have changes which a reader has not applied.
func (p *Progress) unfinishedIn(
	ctx context.Context, c *rkcyv1.ConcernConfig, r *rkcyv1.RetiredGeneration, reader string,
) (unfinished []logrecord.TopicPartition, err error) {
	topic := p.names.Of(c.GetName(), topology.KindStorage, r.GetGeneration())
	if !p.Exists(topic) {
		return nil, nil
	}
	if handler := topology.ChangeHandlerOf(c, reader); handler != nil {
		if beyond, err := p.startedAfter(ctx, c, r, handler); err != nil || beyond {
			return nil, err
		}
	}
	tps := logrecord.Partitions(topic, r.GetPartitions())
	positions, err := p.admin.GroupPositions(ctx, p.names.ReaderGroup(c, reader), tps)
	if err != nil {
		return nil, err
	}
	for i, end := range r.GetStorageEnds() {
		if positions[tps[i]].Done() < end {
			unfinished = append(unfinished, tps[i])
		}
	}
	return unfinished, nil
}

// startedAfter reports whether a change handler is already beyond the retired generation r: either it was
// added later and does not need old changes, or it has started to read a later generation. In both cases
// its offsets in r must be ignored, because the brokers expire the offsets of a topic without subscribers.
// An offset in a later generation that an operator has set with an offset-reset tool does not prove that
// the handler has started to read it.
func (p *Progress) startedAfter(
	ctx context.Context, c *rkcyv1.ConcernConfig, r *rkcyv1.RetiredGeneration, handler *rkcyv1.ChangeHandlerConfig,
) (bool, error) {
	if !handler.GetAll() && handler.GetSinceMs() > r.GetTimeMs() {
		return true, nil
	}
	later := logrecord.Partitions(p.names.Of(c.GetName(), topology.KindStorage, c.GetGeneration()), c.GetPartitions())
	for _, l := range c.GetRetired() {
		if l.GetGeneration() > r.GetGeneration() {
			later = append(later, logrecord.Partitions(p.names.Of(c.GetName(), topology.KindStorage, l.GetGeneration()),
				l.GetPartitions())...)
		}
	}
	group := p.names.HandlerGroup(c.GetName(), handler.GetName())
	positions, err := p.admin.GroupPositions(ctx, group, later)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(later,
		func(tp logrecord.TopicPartition) bool {
			return positions[tp].IsGenuine() || p.state.HasStarted(group, tp)
		}), nil
}

// IgnoredReset returns a retired storage topic of c that a change handler has passed, although its offsets there have
// been reset to an earlier change. It returns "" if there is none.
func IgnoredReset(
	ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, state *registry.State, c *rkcyv1.ConcernConfig, handler string,
) (topic string, err error) {
	err = withProgress(ctx, log, config, state, func(p *Progress) error {
		for _, r := range c.GetRetired() {
			tps := logrecord.Partitions(p.names.Of(c.GetName(), topology.KindStorage, r.GetGeneration()), r.GetPartitions())
			passed, err := p.Passed(ctx, c, r, handler)
			if err != nil || !passed {
				return err
			}
			if !p.Exists(tps[0].Topic) {
				continue
			}
			positions, err := p.admin.GroupPositions(ctx, p.names.HandlerGroup(c.GetName(), handler), tps)
			if err != nil {
				return err
			}
			for i, end := range r.GetStorageEnds() {
				if at := positions[tps[i]]; !at.IsGenuine() && at.Offset >= 0 && at.Offset < end {
					topic = tps[i].Topic
				}
			}
		}
		return nil
	})
	return topic, err
}

// Forwarded reports whether the processors have forwarded every request in a retired process topic
// to the current one. The topic's age does not show this, because the processors may have been down
// ever since it was retired. A deleted index gets no requests, and has no current topic.
func (p *Progress) Forwarded(ctx context.Context, c *rkcyv1.ConcernConfig, r *rkcyv1.RetiredGeneration) (bool, error) {
	topic := p.names.Of(c.GetName(), topology.KindProcess, r.GetGeneration())
	if !p.Exists(topic) || c.GetPartitions() == 0 {
		return true, nil
	}
	tps := logrecord.Partitions(topic, int32(len(r.GetProcessEnds())))
	committed, err := p.admin.GroupOffsets(ctx, p.names.ProcessGroup(), tps)
	if err != nil {
		return false, err
	}
	ends, err := p.admin.EndOffsets(ctx, tps)
	if err != nil {
		return false, err
	}
	for i, moved := range r.GetProcessEnds() {
		// The repartitioning has copied the records before moved. Only later ones must be forwarded.
		if max(committed[tps[i]], moved) < ends[tps[i]] {
			return false, nil
		}
	}
	return true, nil
}
