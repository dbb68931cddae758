package kafka

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

// groupView looks at the offsets of one group without being a member.
//
// ListConsumerGroupOffsets would be the call for that, but librdkafka 2.11 does
// not survive it when the broker answers that it is not the coordinator, as
// while a broker starts or the coordinator moves: it dereferences the consumer
// group of a client that has none, or counts the request down twice, and the
// process is gone. A consumer that never subscribes asks the same and finds
// the coordinator by itself.
type groupView struct {
	cfg Config
	c   *kafka.Consumer
	mu  sync.Mutex // of Poll
}

func newGroupView(cfg Config, group string) (*groupView, error) {
	c, err := kafka.NewConsumer(cfg.consumer(kafka.ConfigMap{"group.id": group}))
	if err != nil {
		return nil, fmt.Errorf("kafka: view of group %s: %w", group, err)
	}
	g := &groupView{cfg: cfg, c: c}
	return g, nil
}

// positions asks until there is an answer or ctx ends.
func (g *groupView) positions(ctx context.Context, tps []record.TopicPartition) (map[record.TopicPartition]Position, error) {
	for {
		got, err := g.c.Committed(theirPartitions(tps), int(min(timeout(ctx), 2*time.Second).Milliseconds()))
		g.drain()
		if e, ok := errors.AsType[kafka.Error](err); ok && e.Code() == kafka.ErrGroupIDNotFound {
			got, err = theirPartitions(tps), nil // some brokers say so of a group that has not committed yet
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
		g.cfg.Logger.Debug("offsets of a group are not known yet", "error", err)
		select {
		case <-ctx.Done():
			return nil, errors.Join(ctx.Err(), err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// drain takes what the client has to say about brokers that come and go; it
// would pile up.
func (g *groupView) drain() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for e := g.c.Poll(0); e != nil; e = g.c.Poll(0) {
		g.cfg.Logger.Debug("view of a group", "event", e.String())
	}
}

func (g *groupView) close() {
	if err := g.c.Close(); err != nil {
		g.cfg.Logger.Debug("view of a group did not close cleanly", "error", err)
	}
}

// GroupOffsets is GroupPositions without notes.
func (a *Admin) GroupOffsets(ctx context.Context, group string, tps []record.TopicPartition) (map[record.TopicPartition]int64, error) {
	at, err := a.GroupPositions(ctx, group, tps)
	if err != nil {
		return nil, err
	}
	out := map[record.TopicPartition]int64{}
	for tp, p := range at {
		out[tp] = p.Offset
	}
	return out, nil
}

// GroupPositions returns the committed positions of a group, with the offset -1 where there is
// none. It asks again until it has an answer or ctx ends. The connection that
// it needs per group stays until Close, with which it must not be concurrent.
func (a *Admin) GroupPositions(ctx context.Context, group string, tps []record.TopicPartition) (map[record.TopicPartition]Position, error) {
	if len(tps) == 0 {
		return map[record.TopicPartition]Position{}, nil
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
