package monitor

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// lagInterval is the interval between measurements of lag, and the timeout of each.
const lagInterval = 3 * time.Second

// lags holds the latest measurements, in offsets. The maps are replaced, never modified.
type lags struct {
	partitions atomic.Pointer[map[concernPartition]int64]
	readers    atomic.Pointer[map[readerID]int64]
	sources    atomic.Pointer[map[string]int64]
}

type concernPartition struct {
	concern   string
	partition int32
}

type readerID struct{ concern, target string }

// latest returns the value that p points to, or the zero value before the first Store.
func latest[T any](p *atomic.Pointer[T]) (value T) {
	if v := p.Load(); v != nil {
		return *v
	}
	return value
}

// WatchLag measures the lag of the node's consumer groups for the metrics, until ctx is done.
func (m *Monitor) WatchLag(ctx context.Context) error {
	admin, err := kafka.SharedAdmin(m.cfg.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	for ctx.Err() == nil {
		if err := m.measureLag(ctx, admin); err != nil && ctx.Err() == nil {
			m.cfg.Logger.Debug("cannot read offsets for the lag metrics", "error", err)
		}
		_ = supervise.Sleep(ctx, lagInterval)
	}
	return nil
}

func (m *Monitor) measureLag(ctx context.Context, admin *kafka.Admin) error {
	ctx, cancel := context.WithTimeout(ctx, lagInterval)
	defer cancel()
	names := m.cfg.Router.Names()
	if err := errors.Join(m.measureReaders(ctx, admin), m.measureSources(ctx, admin, names)); err != nil {
		return err
	}
	return m.measurePartitions(ctx, admin, names)
}

func (m *Monitor) measurePartitions(ctx context.Context, admin *kafka.Admin, names topology.Names) error {
	p := m.cfg.Processor()
	if p == nil {
		return nil
	}
	keys := map[logrecord.TopicPartition]concernPartition{}
	for concern, partitions := range p.Owned() {
		for _, n := range partitions {
			keys[logrecord.TopicPartition{Topic: names.ProcessTopic(concern), Partition: n}] = concernPartition{concern, n}
		}
	}
	lag, err := groupLag(ctx, admin, names.ProcessGroup(), slices.Collect(maps.Keys(keys)))
	if err != nil {
		return err
	}
	out := make(map[concernPartition]int64, len(lag))
	for tp, n := range lag {
		out[keys[tp]] = n
	}
	m.lags.partitions.Store(&out)
	return nil
}

func (m *Monitor) measureReaders(ctx context.Context, admin *kafka.Admin) error {
	readers := m.cfg.Readers()
	unfinished, err := m.cfg.unfinished(ctx, admin, readers)
	if err != nil {
		return err
	}
	out := map[readerID]int64{}
	for _, r := range readers {
		id := readerID{r.Concern, r.Target}
		out[id], err = totalLag(ctx, admin, r.Group, unfinished[id])
		if err != nil {
			return err
		}
	}
	m.lags.readers.Store(&out)
	return nil
}

func (m *Monitor) measureSources(ctx context.Context, admin *kafka.Admin, names topology.Names) error {
	sources := m.cfg.Router.Config().GetSources()
	if !m.cfg.Flows || len(sources) == 0 {
		return nil
	}
	topics, err := admin.Topics(ctx)
	if err != nil {
		return err
	}
	out := map[string]int64{}
	for _, s := range sources {
		tps := logrecord.Partitions(s.GetTopic(), int32(topics[s.GetTopic()]))
		out[s.GetName()], err = totalLag(ctx, admin, names.SourceGroup(s.GetName()), tps)
		if err != nil {
			return err
		}
	}
	m.lags.sources.Store(&out)
	return nil
}

// totalLag returns the sum of a group's lag over the given partitions.
func totalLag(ctx context.Context, admin *kafka.Admin, group string, tps []logrecord.TopicPartition) (sum int64, err error) {
	lag, err := groupLag(ctx, admin, group, tps)
	for _, n := range lag {
		sum += n
	}
	return sum, err
}

// groupLag returns the distance from a group's committed offset to the end of each partition.
func groupLag(
	ctx context.Context, admin *kafka.Admin, group string, tps []logrecord.TopicPartition,
) (map[logrecord.TopicPartition]int64, error) {
	if len(tps) == 0 {
		return nil, nil
	}
	committed, err := admin.GroupOffsets(ctx, group, tps) // read these before the end offsets, so that the lag is never negative
	if err != nil {
		return nil, err
	}
	ends, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return nil, err
	}
	out := make(map[logrecord.TopicPartition]int64, len(tps))
	for _, tp := range tps {
		// A group that has never committed has a negative offset.
		out[tp] = max(ends[tp]-max(committed[tp], 0), 0)
	}
	return out, nil
}
