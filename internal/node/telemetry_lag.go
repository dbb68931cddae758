package node

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/telemetry"
)

// lagInterval is how often brokers are asked for offsets, while metrics are
// wanted.
const lagInterval = 3 * time.Second

// lags are differences of offsets, as they were lagInterval ago at most.
type lags struct {
	mu         sync.Mutex
	partitions map[lagKey]int64      // of process topics
	targets    map[[2]string]float64 // by Concern and target
	sources    map[string]float64
}

type lagKey struct {
	concern   string
	partition int32
}

func (l *lags) observe(i *telemetry.Instruments) {
	i.Observe("rkcy.partition.lag", func(s telemetry.Sample) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for k, behind := range l.partitions {
			s(float64(behind), concernLabel(k.concern), attribute.String(telemetry.LabelPartition, strconv.Itoa(int(k.partition))))
		}
	})
}

// storage returns what a target does not have yet, 0 while it is not known.
func (l *lags) storage(concern, target string) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.targets[[2]string{concern, target}]
}

// follow asks the brokers again and again until ctx ends.
func (g *gauges) follow(ctx context.Context) error {
	admin, err := kafka.NewAdmin(g.node.cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	tick := time.NewTicker(lagInterval)
	defer tick.Stop()
	for {
		ask, cancel := context.WithTimeout(ctx, lagInterval)
		err := g.ask(ask, admin)
		cancel()
		if err != nil && ctx.Err() == nil {
			g.node.cfg.Logger.Debug("offsets for metrics could not be read", "error", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (g *gauges) ask(ctx context.Context, admin *kafka.Admin) error {
	names := g.router.Names()
	if err := errors.Join(g.askTargets(ctx, admin, names), g.askSources(ctx, admin, names)); err != nil {
		return err
	}
	p := g.node.processors.get()
	if p == nil {
		return nil
	}
	keys := map[record.TopicPartition]lagKey{}
	var process []record.TopicPartition
	for concern, numbers := range p.Owned() {
		for _, n := range numbers {
			tp := record.TopicPartition{Topic: names.ProcessTopic(concern), Partition: n}
			keys[tp], process = lagKey{concern, n}, append(process, tp)
		}
	}
	behind, err := lagsOf(ctx, admin, names.ProcessGroup(), process)
	if err != nil {
		return err
	}
	partitions := make(map[lagKey]int64, len(behind))
	for tp, n := range behind {
		partitions[keys[tp]] = n
	}
	g.lags.mu.Lock()
	defer g.lags.mu.Unlock()
	g.lags.partitions = partitions
	return nil
}

// lagsOf returns how far a group is behind the ends of partitions, in offsets.
func lagsOf(ctx context.Context, admin *kafka.Admin, group string, tps []record.TopicPartition) (map[record.TopicPartition]int64, error) {
	if len(tps) == 0 {
		return nil, nil
	}
	at, err := admin.GroupOffsets(ctx, group, tps) // before the ends, so that none is ahead of them
	if err != nil {
		return nil, err
	}
	ends, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return nil, err
	}
	out := make(map[record.TopicPartition]int64, len(tps))
	for _, tp := range tps {
		out[tp] = max(ends[tp]-max(at[tp], 0), 0)
	}
	return out, nil
}

// askTargets finds out what the targets that this node writes lack.
func (g *gauges) askTargets(ctx context.Context, admin *kafka.Admin, names topology.Names) error {
	out := map[[2]string]float64{}
	for _, w := range g.node.StorageStatus() {
		var tps []record.TopicPartition
		c, err := topology.ConcernOf(g.router.Config(), w.Concern)
		if err != nil {
			return err
		}
		for n := range c.GetPartitions() {
			tps = append(tps, record.TopicPartition{Topic: names.StorageTopic(w.Concern), Partition: n})
		}
		behind, err := lagsOf(ctx, admin, names.StorageGroup(w.Concern, w.Target), tps)
		if err != nil {
			return err
		}
		for _, n := range behind {
			out[[2]string{w.Concern, w.Target}] += float64(n)
		}
	}
	g.lags.mu.Lock()
	defer g.lags.mu.Unlock()
	g.lags.targets = out
	return nil
}

// askSources finds out how many records edges have not used yet.
func (g *gauges) askSources(ctx context.Context, admin *kafka.Admin, names topology.Names) error {
	sources := g.router.Config().GetSources()
	if !g.node.cfg.Roles.Edge || len(sources) == 0 {
		return nil
	}
	topics, err := admin.Topics(ctx)
	if err != nil {
		return err
	}
	out := map[string]float64{}
	for _, c := range sources {
		var tps []record.TopicPartition
		for n := range topics[c.GetTopic()] {
			tps = append(tps, record.TopicPartition{Topic: c.GetTopic(), Partition: int32(n)}) //nolint:gosec // few
		}
		behind, err := lagsOf(ctx, admin, names.SourceGroup(c.GetName()), tps)
		if err != nil {
			return err
		}
		for _, n := range behind {
			out[c.GetName()] += float64(n)
		}
	}
	g.lags.mu.Lock()
	defer g.lags.mu.Unlock()
	g.lags.sources = out
	return nil
}
