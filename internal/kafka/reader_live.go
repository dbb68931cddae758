package kafka

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

const (
	// liveRecords and liveBytes are the sizes at which a batch is passed to the callback.
	liveRecords, liveBytes = 5000, 1 << 20
	// manyWait is how long FollowMany collects records before it passes them to the callback.
	manyWait = 100 * time.Millisecond
)

// Live calls fn with batches of records from several partitions as they arrive. The "from" map
// gives the start offset of each partition. If that offset has been deleted, reading starts at the
// oldest retained record. Records are ordered only within a partition.
//
// Live returns when ctx is done or, if the "until" map is not nil, when every partition in that map
// has reached its end offset. It keeps one connection to each broker while it runs.
func (c Config) Live(ctx context.Context, from, until map[logrecord.TopicPartition]int64, fn func([]logrecord.Record) error) error {
	r, err := NewReader(c)
	if err != nil {
		return err
	}
	defer r.Close()
	return r.readMany(ctx, from, until, 0, fn)
}

// FollowMany calls fn with batches of records from several partitions, using the clients of r. The "from" and
// "until" maps give the start and end offsets, as for Config.Live. If the "until" map is nil, FollowMany reads
// until ctx is done, and collects records for up to 100 ms before each call of fn.
func (r *Reader) FollowMany(ctx context.Context, from, until map[logrecord.TopicPartition]int64, fn func([]logrecord.Record) error) error {
	if until != nil {
		return r.readMany(ctx, from, until, 0, fn)
	}
	return r.readMany(ctx, from, nil, manyWait, fn)
}

// multiRead is the state of a read of several partitions with one consumer.
type multiRead struct {
	r *Reader
	c *consumer
	// left holds the end offsets not yet reached. It is nil for an unbounded read.
	left map[logrecord.TopicPartition]int64
}

func (r *Reader) readMany(
	ctx context.Context, from, until map[logrecord.TopicPartition]int64, gather time.Duration, fn func([]logrecord.Record) error,
) error {
	g := &multiRead{r: r, left: maps.Clone(until)}
	for tp, offset := range from {
		g.reached(tp, offset)
	}
	if g.done() {
		return nil
	}
	var err error
	if until != nil {
		err = r.open()
		g.c = r.c
	} else {
		g.c, err = r.openFollower()
	}
	if err != nil {
		return err
	}
	defer func() { _ = g.c.Unassign() }()
	var tps []kafka.TopicPartition
	for tp, offset := range from {
		if _, open := g.left[tp]; open || until == nil { // skip partitions that are already at their end
			tps = append(tps, kafka.TopicPartition{Topic: &tp.Topic, Partition: tp.Partition, Offset: kafka.Offset(firstOffset(offset))})
		}
	}
	if err := g.c.Assign(tps); err != nil {
		return fmt.Errorf("kafka: assign %d partitions: %w", len(tps), err)
	}
	for ctx.Err() == nil && !g.done() {
		batch, err := g.batch(ctx, gather)
		if err != nil {
			return err
		}
		if len(batch) > 0 {
			if err := fn(batch); err != nil {
				return err
			}
		}
	}
	return nil
}

func (g *multiRead) reached(tp logrecord.TopicPartition, position int64) {
	if end, ok := g.left[tp]; ok && position >= end {
		delete(g.left, tp)
	}
}

func (g *multiRead) done() bool { return g.left != nil && len(g.left) == 0 }

// batch waits for a record, and returns it with all others that arrive within the given duration.
func (g *multiRead) batch(ctx context.Context, gather time.Duration) (batch []logrecord.Record, err error) {
	wait, deadline := idleWait, time.Time{}
	for size := 0; len(batch) < liveRecords && size < liveBytes && !g.done(); {
		switch e := g.c.poll(ctx, wait).(type) {
		case *kafka.Message:
			batch = recordOf(e).SplitTo(batch)
			size += len(e.Value)
			g.reached(logrecord.TopicPartition{Topic: *e.TopicPartition.Topic, Partition: e.TopicPartition.Partition},
				int64(e.TopicPartition.Offset)+1)
			if deadline.IsZero() {
				deadline = time.Now().Add(gather)
			}
			wait = max(time.Until(deadline), 0)
		case kafka.PartitionEOF:
			g.reached(logrecord.TopicPartition{Topic: *e.Topic, Partition: e.Partition}, int64(e.Offset))
		case kafka.Error:
			if e.IsFatal() || IsDenied(e) {
				return batch, fmt.Errorf("kafka: follow: %w", denied(e))
			}
			g.r.cfg.Logger.Debug("reader", "error", e)
		default:
			return batch, nil
		}
	}
	return batch, nil
}
