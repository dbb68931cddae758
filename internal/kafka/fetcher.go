package kafka

import (
	"context"
	"fmt"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Fetcher reads a changing set of partitions without joining a consumer group, so that a rebalance
// never pauses it. One goroutine may call Poll while another calls Start and Stop.
type Fetcher struct {
	// unsubscribed is a Group that subscribes to nothing, and therefore never joins.
	unsubscribed *Group
	// started is the set of partitions that are being read.
	started map[logrecord.TopicPartition]bool
}

// NewFetcher returns a Fetcher without partitions. It succeeds even if no broker is reachable.
func NewFetcher(cfg Config) (*Fetcher, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	// A partition that is started during a fetch from the same broker waits for that fetch to end, so
	// keep the fetch wait short.
	c, err := newConsumer(cfg, cfg.consumer(kafka.ConfigMap{"group.id": readerGroup, "fetch.wait.max.ms": 100}))
	if err != nil {
		return nil, fmt.Errorf("kafka: fetcher: %w", err)
	}
	return &Fetcher{
		unsubscribed: &Group{cfg: cfg, c: c, group: GroupConfig{Group: readerGroup}}, started: map[logrecord.TopicPartition]bool{},
	}, nil
}

// Prepare connects to the brokers and looks up topics, so that a later Start for one of them takes effect at once
// instead of after up to a second. Any goroutine may call it.
func (f *Fetcher) Prepare(ctx context.Context, topics []string) {
	for _, topic := range topics {
		if ctx.Err() == nil {
			lookUpLeaders(f.unsubscribed.c, topic, briefLookup)
		}
	}
}

// Start reads a partition from the given offset.
func (f *Fetcher) Start(tp logrecord.TopicPartition, offset int64) error {
	if err := f.Stop(tp); err != nil {
		return err
	}
	at := []kafka.TopicPartition{{Topic: &tp.Topic, Partition: tp.Partition, Offset: kafka.Offset(offset)}}
	if err := f.unsubscribed.c.IncrementalAssign(at); err != nil {
		return fmt.Errorf("kafka: start reading %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	f.started[tp] = true
	return nil
}

// Stop stops reading partitions, and discards their prefetched records. A concurrent Poll may still
// return some. Stop ignores partitions that are not being read.
func (f *Fetcher) Stop(tps ...logrecord.TopicPartition) error {
	for _, tp := range tps {
		if !f.started[tp] {
			continue
		}
		if err := f.unsubscribed.c.IncrementalUnassign(toKafkaPartitions([]logrecord.TopicPartition{tp})); err != nil {
			return fmt.Errorf("kafka: stop reading %s[%d]: %w", tp.Topic, tp.Partition, err)
		}
		delete(f.started, tp)
	}
	return nil
}

// Poll is like Group.Poll.
func (f *Fetcher) Poll(ctx context.Context, maximum int, wait time.Duration) ([]logrecord.Record, error) {
	return f.unsubscribed.Poll(ctx, maximum, wait)
}

// Close closes the connections. No other call may be in progress.
func (f *Fetcher) Close() error { return f.unsubscribed.Close() }
