package kafka

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// groupView reads the committed offsets of a group without joining it.
//
// It avoids ListConsumerGroupOffsets, which crashes librdkafka 2.11 if the broker responds that it
// is not the coordinator, as happens while a broker starts or the coordinator moves. The library
// then dereferences a nil consumer group, or releases the request twice. A consumer that never
// subscribes sends the same request and handles coordinator changes correctly.
type groupView struct {
	cfg Config
	c   *consumer
	mu  sync.Mutex // serializes Poll
}

func newGroupView(cfg Config, group string) (*groupView, error) {
	c, err := newConsumer(cfg, cfg.consumer(kafka.ConfigMap{"group.id": group}))
	if err != nil {
		return nil, fmt.Errorf("kafka: offset reader for group %s: %w", group, err)
	}
	g := &groupView{cfg: cfg, c: c}
	return g, nil
}

// positions returns the group's committed positions in the given partitions. It retries until the coordinator
// responds or ctx is done.
func (g *groupView) positions(ctx context.Context, tps []logrecord.TopicPartition) (map[logrecord.TopicPartition]Position, error) {
	for {
		got, err := g.c.Committed(toKafkaPartitions(tps), int(quantity.CeilMs(min(timeout(ctx), 2*time.Second))))
		g.drain()
		if e, ok := errors.AsType[kafka.Error](err); ok && e.Code() == kafka.ErrGroupIDNotFound {
			got, err = toKafkaPartitions(tps), nil // some brokers return this for a group without commits
			for i := range got {
				got[i].Offset = kafka.OffsetInvalid
			}
		}
		for _, tp := range got {
			err = errors.Join(err, tp.Error)
		}
		if err == nil {
			return positions(tps, got), nil
		}
		if IsDenied(err) {
			return nil, denied(err)
		}
		g.cfg.Logger.Debug("fetching group offsets failed; retrying", "error", err)
		if supervise.Sleep(ctx, 20*time.Millisecond) != nil {
			return nil, explainCoordinator(errors.Join(ctx.Err(), err))
		}
	}
}

// drain discards the client's connection events, which would otherwise accumulate.
func (g *groupView) drain() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for e := g.c.Poll(0); e != nil; e = g.c.Poll(0) {
		g.cfg.Logger.Debug("group offset reader", "event", e.String())
	}
}

func (g *groupView) close() { g.cfg.closeConsumer(g.c) }

// GroupOffsets is like GroupPositions but returns only the offsets.
func (a *Admin) GroupOffsets(
	ctx context.Context, group string, tps []logrecord.TopicPartition,
) (map[logrecord.TopicPartition]int64, error) {
	at, err := a.GroupPositions(ctx, group, tps)
	if err != nil {
		return nil, err
	}
	out := map[logrecord.TopicPartition]int64{}
	for tp, p := range at {
		out[tp] = p.Offset
	}
	return out, nil
}

// GroupPositions returns the committed positions of a group, with offset -1 for a partition that
// has none. It retries until the coordinator responds or ctx is done. It keeps a connection for
// each group until Close, and must not be called concurrently with Close.
func (a *Admin) GroupPositions(
	ctx context.Context, group string, tps []logrecord.TopicPartition,
) (map[logrecord.TopicPartition]Position, error) {
	if len(tps) == 0 {
		return map[logrecord.TopicPartition]Position{}, nil
	}
	a.mu.Lock()
	g, ok := a.groups[group]
	if !ok {
		var err error
		if g, err = newGroupView(a.cfg, group); err != nil {
			a.mu.Unlock()
			return nil, err
		}
		if a.groups == nil {
			a.groups = map[string]*groupView{}
		}
		a.groups[group] = g
	}
	a.mu.Unlock()
	out, err := g.positions(ctx, tps)
	if err != nil {
		return nil, fmt.Errorf("kafka: offsets of group %s at %s: %w", group, a.cfg.Bootstrap, err)
	}
	return out, nil
}
