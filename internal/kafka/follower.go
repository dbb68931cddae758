package kafka

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Follower reads a changing set of partitions without joining a consumer group, so that a rebalance never pauses it.
// One goroutine may call Poll while another calls Start, Stop and Started.
type Follower struct {
	cfg       Config
	c         *consumer
	started   map[logrecord.TopicPartition]bool
	pollBytes int
	// polled is the result of the last Poll, whose memory the next one reuses.
	polled []logrecord.Record
}

// FollowerConfig tunes the fetches of a Follower. The zero value has the lowest latency.
type FollowerConfig struct {
	// Share, if set, limits the bytes of one partition, so that this many with a backlog fit into a fetch. That does not
	// make reading fair: a caller that falls behind must stop the partitions that are ahead.
	Share int
	// Gather, if set, trades latency for CPU time: the brokers collect records for up to this long before they respond.
	Gather time.Duration
	// PollBytes is the size at which Poll returns. The default is that of a Group.
	PollBytes int
}

// NewFollower returns a Follower that reads no partition yet. It succeeds even if no broker is reachable.
func NewFollower(cfg Config, fetch FollowerConfig) (*Follower, error) {
	// A newly started partition must wait for the fetch in progress, so keep fetches short.
	settings := kafka.ConfigMap{"fetch.wait.max.ms": 100}
	if fetch.Share > 0 {
		settings["fetch.message.max.bytes"] = defaultFetchBytes / fetch.Share
	}
	if fetch.Gather > 0 {
		settings["fetch.wait.max.ms"] = int(quantity.CeilMs(fetch.Gather))
		settings["fetch.min.bytes"] = defaultFetchBytes / 4 // a backlog in a single partition must reach it
	}
	r, err := NewReader(cfg)
	if err != nil {
		return nil, err
	}
	c, err := r.consumer(settings)
	if err != nil {
		return nil, err
	}
	return &Follower{cfg: r.cfg, c: c, started: map[logrecord.TopicPartition]bool{}, pollBytes: cmp.Or(fetch.PollBytes, pollBytes)}, nil
}

// Prepare connects to the brokers and looks up topics, so that a later Start for one of them takes effect at once
// instead of after up to a second. Any goroutine may call it.
func (f *Follower) Prepare(ctx context.Context, topics []string) {
	for _, topic := range topics {
		if ctx.Err() == nil {
			lookUpLeaders(f.c, topic, briefLookup)
		}
	}
}

// Started reports whether a partition is being read.
func (f *Follower) Started(tp logrecord.TopicPartition) bool { return f.started[tp] }

// Start reads partitions from the given offsets, even if it is already reading them. If an offset is not in the log,
// reading starts at the oldest retained record.
func (f *Follower) Start(from map[logrecord.TopicPartition]int64) error {
	var tps []kafka.TopicPartition
	for tp, offset := range from {
		if err := f.Stop(tp); err != nil { // the library refuses to assign a partition twice
			return err
		}
		tps = append(tps, kafka.TopicPartition{Topic: &tp.Topic, Partition: tp.Partition, Offset: kafka.Offset(offset)})
	}
	if err := f.c.IncrementalAssign(tps); err != nil {
		return fmt.Errorf("kafka: assign %d partitions: %w", len(tps), err)
	}
	for tp := range from {
		f.started[tp] = true
	}
	return nil
}

// Stop stops reading those of the partitions that are started, and discards their prefetched records. A concurrent Poll
// may still return some.
func (f *Follower) Stop(tps ...logrecord.TopicPartition) error {
	for _, tp := range tps {
		if !f.started[tp] {
			continue
		}
		if err := f.c.IncrementalUnassign(toKafkaPartitions([]logrecord.TopicPartition{tp})); err != nil {
			return fmt.Errorf("kafka: unassign %s[%d]: %w", tp.Topic, tp.Partition, err)
		}
		delete(f.started, tp)
	}
	return nil
}

// Poll waits for a record until ctx is done or the given duration has passed, and returns it with those that have
// already arrived. It stops at maximum records or PollBytes, but never divides an aggregated record, so a maximum of 1
// yields the contents of one Kafka record. The result is valid until the next Poll. Any error is fatal for the Follower.
func (f *Follower) Poll(ctx context.Context, maximum int, wait time.Duration) ([]logrecord.Record, error) {
	clear(f.polled) // or the values of a large poll would stay in memory
	f.polled = f.polled[:0]
	deadline := time.Now().Add(wait)
	for size := 0; len(f.polled) < maximum && size < f.pollBytes; {
		var timeout time.Duration
		if len(f.polled) == 0 {
			if ctx.Err() != nil {
				return nil, nil //nolint:nilerr // the caller checks ctx
			}
			timeout = max(time.Until(deadline), 0)
		}
		switch e := f.c.poll(ctx, timeout).(type) {
		case nil:
			if timeout == 0 { // otherwise the library may have ended the wait for an event of its own
				return f.polled, nil
			}
		case *kafka.Message:
			f.polled = recordOf(e).SplitTo(f.polled)
			size += len(e.Key) + len(e.Value)
		case kafka.Error:
			if e.IsFatal() || IsDenied(e) {
				return f.polled, fmt.Errorf("kafka: follow: %w", denied(e))
			}
			f.cfg.Logger.Debug("follower", "error", e)
		}
	}
	return f.polled, nil
}

// Close closes the Follower's client. No other call may be in progress.
func (f *Follower) Close() { f.cfg.closeConsumer(f.c) }
