package kafka

import (
	"context"
	"fmt"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Follower reads a changing set of partitions without joining a consumer group. It is not safe for
// concurrent use.
type Follower struct {
	cfg     Config
	c       *consumer
	started map[logrecord.TopicPartition]bool
}

// NewFollower returns a Follower that reads no partition yet. It succeeds even if no broker is
// reachable.
func NewFollower(cfg Config) (*Follower, error) {
	// A newly started partition must wait for the fetch in progress, so keep fetches short. Limit the
	// bytes fetched per partition, so that several partitions with a backlog share a fetch. That does not
	// make reading fair: a caller that falls behind must stop the partitions that are ahead.
	return newFollower(cfg, kafka.ConfigMap{"fetch.wait.max.ms": 100, "fetch.message.max.bytes": defaultFetchBytes / 4})
}

// NewBulkFollower is like NewFollower, but trades latency for CPU time: the brokers collect records for up to the
// given duration before they respond to a fetch.
func NewBulkFollower(cfg Config, wait time.Duration) (*Follower, error) {
	return newFollower(cfg, kafka.ConfigMap{
		"fetch.wait.max.ms":       int(quantity.CeilMs(wait)),
		"fetch.min.bytes":         defaultFetchBytes / 4, // a backlog in a single partition must reach it
		"fetch.message.max.bytes": defaultFetchBytes / 2,
	})
}

func newFollower(cfg Config, settings kafka.ConfigMap) (*Follower, error) {
	r, err := NewReader(cfg)
	if err != nil {
		return nil, err
	}
	c, err := r.consumer(settings)
	if err != nil {
		return nil, err
	}
	return &Follower{cfg: r.cfg, c: c, started: map[logrecord.TopicPartition]bool{}}, nil
}

// Started reports whether a partition is being read.
func (f *Follower) Started(tp logrecord.TopicPartition) bool { return f.started[tp] }

// Start starts to read partitions at the given offsets. The Follower must not already be reading any of them.
// If an offset is not in the log, reading starts at the oldest retained record.
func (f *Follower) Start(from map[logrecord.TopicPartition]int64) error {
	var tps []kafka.TopicPartition
	for tp, offset := range from {
		tps, f.started[tp] = append(tps, kafka.TopicPartition{
			Topic: &tp.Topic, Partition: tp.Partition, Offset: kafka.Offset(offset),
		}), true
	}
	if err := f.c.IncrementalAssign(tps); err != nil {
		return fmt.Errorf("kafka: assign %d partitions: %w", len(tps), err)
	}
	return nil
}

// Stop stops reading a partition, if it is started, and discards its prefetched records.
func (f *Follower) Stop(tp logrecord.TopicPartition) error {
	if !f.started[tp] {
		return nil
	}
	delete(f.started, tp)
	if err := f.c.IncrementalUnassign(toKafkaPartitions([]logrecord.TopicPartition{tp})); err != nil {
		return fmt.Errorf("kafka: unassign %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	return nil
}

// Poll waits up to the given duration for a Kafka record, and appends its inner records to a slice.
// It appends nothing if there is none. Any error is fatal for the Follower.
func (f *Follower) Poll(to []logrecord.Record, wait time.Duration) ([]logrecord.Record, error) {
	switch e := f.c.poll(context.Background(), wait).(type) {
	case *kafka.Message:
		return recordOf(e).SplitTo(to), nil
	case kafka.Error:
		if e.IsFatal() || IsDenied(e) {
			return to, fmt.Errorf("kafka: follow: %w", denied(e))
		}
		f.cfg.Logger.Debug("follower", "error", e)
	}
	return to, nil
}

// Close closes the Follower's client.
func (f *Follower) Close() { f.cfg.closeConsumer(f.c) }
