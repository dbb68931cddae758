package kafka

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Special offsets to read from.
const (
	// OffsetBeginning is the oldest retained record.
	OffsetBeginning = int64(kafka.OffsetBeginning)
	// OffsetEnd is the next record to be appended.
	OffsetEnd = int64(kafka.OffsetEnd)
)

// readerGroup is the group ID of consumers that join no group and commit nothing. The library requires one.
const readerGroup = "rocketcycle.reader"

// idleWait is the timeout of a poll that also ends with its context.
const idleWait = time.Second

// Reader reads partitions without joining a consumer group. It is not safe for concurrent use.
type Reader struct {
	cfg Config
	// c is the client for reads that stop at an end offset. The admin shares its connections.
	c     *consumer
	admin *Admin
	// follower is the client for reads that have no end offset. It is created on first use.
	follower *consumer
}

// NewReader returns a Reader. It succeeds even if no broker is reachable.
func NewReader(cfg Config) (*Reader, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	return &Reader{cfg: cfg}, nil
}

// open creates the client for bounded reads on first use. A client has several threads, and many
// readers never need this one.
func (r *Reader) open() error {
	if r.c != nil {
		return nil
	}
	// If the last records were deleted, only an empty fetch reveals the end of the partition, so
	// keep the fetch wait short.
	c, err := r.consumer(kafka.ConfigMap{
		"enable.partition.eof": true, "fetch.wait.max.ms": 10,
	})
	if err != nil {
		return err
	}
	a, err := kafka.NewAdminClientFromConsumer(c.Consumer)
	if err != nil {
		r.cfg.closeConsumer(c)
		return fmt.Errorf("kafka: reader: %w", err)
	}
	r.c, r.admin = c, &Admin{cfg: r.cfg, a: a}
	return nil
}

// OffsetLister is the part of an Admin that lists topics and the offsets of their partitions.
type OffsetLister interface {
	Topics(ctx context.Context) (map[string]int, error)
	LowWatermarks(ctx context.Context, tps []logrecord.TopicPartition) (map[logrecord.TopicPartition]int64, error)
	EndOffsets(ctx context.Context, tps []logrecord.TopicPartition) (map[logrecord.TopicPartition]int64, error)
}

// Admin returns an OffsetLister that shares the reader's connections. It is valid until Follow or Close is called.
func (r *Reader) Admin() (OffsetLister, error) {
	if s := r.cfg.Shared; s != nil {
		return s.admin, nil
	}
	if err := r.open(); err != nil {
		return nil, err
	}
	return r.admin, nil
}

// openFollower returns the client for unbounded reads.
func (r *Reader) openFollower() (_ *consumer, err error) {
	if r.follower == nil {
		r.closeBounded() // the client for bounded reads would sit idle from now on
		r.follower, err = r.consumer(kafka.ConfigMap{})
	}
	return r.follower, err
}

// end returns the high watermark of a partition.
func (r *Reader) end(ctx context.Context, tp logrecord.TopicPartition) (int64, error) {
	admin, err := r.Admin()
	if err != nil {
		return 0, err
	}
	ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{tp})
	return ends[tp], err
}

func (r *Reader) consumer(more kafka.ConfigMap) (*consumer, error) {
	more["group.id"] = readerGroup
	c, err := newConsumer(r.cfg, r.cfg.consumer(more))
	if err != nil {
		return nil, fmt.Errorf("kafka: reader: %w", err)
	}
	return c, nil
}

// ReadTo calls fn for each record between the given offset and the partition's current high
// watermark, and returns the offset that it reached. If the given offset has been deleted, reading
// starts at the oldest retained record.
//
// A deposed leader can report a stale high watermark. A caller that must not miss a record should
// first write one, which only the current leader can acknowledge, or get the end offset from the
// writer. It can then use ReadPast.
func (r *Reader) ReadTo(ctx context.Context, tp logrecord.TopicPartition, from int64, fn func(logrecord.Record) error) (int64, error) {
	return r.ReadPast(ctx, tp, from, 0, fn)
}

// ReadPast is like ReadTo, but takes a minimum end offset. It reads up to that offset or the high
// watermark, whichever is greater.
func (r *Reader) ReadPast(
	ctx context.Context, tp logrecord.TopicPartition, from, least int64, fn func(logrecord.Record) error,
) (int64, error) {
	end, err := r.end(ctx, tp)
	if err != nil {
		return 0, err
	}
	return r.ReadUntil(ctx, tp, from, max(end, least), fn)
}

// ReadUntil is like ReadTo, but reads up to the given end offset, exclusive.
func (r *Reader) ReadUntil(
	ctx context.Context, tp logrecord.TopicPartition, from, end int64, fn func(logrecord.Record) error,
) (int64, error) {
	if end == 0 || from >= end {
		return end, nil
	}
	if s, first := r.cfg.Shared, firstOffset(from); s != nil && end-first <= maxSharedRead {
		return s.readUntil(ctx, tp, first, end, fn)
	}
	if err := r.open(); err != nil {
		return 0, err
	}
	if from == OffsetBeginning { // see firstOffset
		if err := r.admin.locate(ctx, []logrecord.TopicPartition{tp}); err != nil {
			return 0, err
		}
	}
	if err := assign(r.c, tp, from); err != nil {
		return 0, err
	}
	defer func() { _ = r.c.Unassign() }()
	read := boundedRead{end: end, fn: fn}
	var lastErr error // more informative than the context's error
	for {
		if err := ctx.Err(); err != nil {
			return 0, fmt.Errorf("kafka: read %s[%d] to %d at %s: %w",
				tp.Topic, tp.Partition, end, r.cfg.Bootstrap, errors.Join(err, lastErr))
		}
		event := r.c.poll(ctx, idleWait)
		if e, failed := event.(kafka.Error); failed {
			if e.IsFatal() || IsDenied(e) {
				return 0, fmt.Errorf("kafka: read %s[%d]: %w", tp.Topic, tp.Partition, denied(e))
			}
			lastErr = e
			r.cfg.Logger.Debug("reader", "error", e)
		} else if reached, done, err := read.take(event); done {
			return reached, err
		}
	}
}

// boundedRead decides when a read of one partition has reached its end.
type boundedRead struct {
	end int64
	fn  func(logrecord.Record) error
	// records is a buffer for the inner records of one message; usually just one.
	records []logrecord.Record
}

// take handles an event of the partition. If done is true, the other results are those of Reader.ReadUntil.
func (r *boundedRead) take(event kafka.Event) (reached int64, done bool, _ error) {
	switch e := event.(type) {
	case *kafka.Message:
		at := int64(e.TopicPartition.Offset)
		// Offsets have gaps after compaction or deletion, so the record before end may never arrive.
		if at >= r.end {
			return at, true, nil
		}
		r.records = recordOf(e).SplitTo(r.records[:0])
		for _, rec := range r.records {
			if err := r.fn(rec); err != nil {
				return 0, true, err
			}
		}
		return r.end, at+1 >= r.end, nil
	case kafka.PartitionEOF:
		// An earlier end may come from a deposed leader. The caller knows of later records, so keep waiting for them.
		return int64(e.Offset), int64(e.Offset) >= r.end, nil
	}
	return 0, false, nil
}

// firstOffset returns the start offset for a new client. With OffsetBeginning, a client that does
// not know the leader yet backs off for half a second. Offset 0 leads to the same record without
// the delay.
func firstOffset(from int64) int64 {
	if from == OffsetBeginning {
		return 0
	}
	return from
}

func assign(c *consumer, tp logrecord.TopicPartition, from int64) error {
	at := toKafkaPartitions([]logrecord.TopicPartition{tp})
	at[0].Offset = kafka.Offset(from)
	if err := c.Assign(at); err != nil {
		return fmt.Errorf("kafka: assign %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	return nil
}

// briefLookup limits a lookup of leaders that delays other work, and that only saves time if it succeeds.
const briefLookup = 200 * time.Millisecond

// lookUpLeaders makes a consumer look up the leaders of a topic now. If the topic is assigned to a client that is
// already connected, the library does so only when a one-second timer fires. That timer also repeats a failed lookup.
func lookUpLeaders(c *consumer, topic string, wait time.Duration) {
	_, _ = c.GetMetadata(&topic, false, int(quantity.CeilMs(wait)))
}

// Follow calls fn for each record of a partition, starting at the given offset, until ctx is done.
// The started callback, if not nil, is called once the start position is fixed; every record
// written after that is delivered. With Config.Pool, the first records can take 100 ms, because they wait for the
// shared client's fetch in progress. fn must not modify the key or value of a record.
func (r *Reader) Follow(ctx context.Context, tp logrecord.TopicPartition, from int64, started func(), fn func(logrecord.Record)) error {
	if from == OffsetEnd {
		end, err := r.end(ctx, tp)
		if err != nil {
			return err
		}
		from = end
	}
	from = firstOffset(from)
	start := func() {}
	if started != nil {
		start = sync.OnceFunc(started)
	}
	var records []logrecord.Record
	deliver := func(m *kafka.Message) {
		records = recordOf(m).SplitTo(records[:0])
		for _, rec := range records {
			fn(rec)
		}
	}
	if p := r.cfg.Pool; p != nil {
		r.closeBounded() // it would sit idle from now on
		// If the shared client drops this reader, it continues below with its own client, from the first record that it
		// lacks.
		from = p.follow(ctx, r, tp, from, start, deliver)
		if ctx.Err() != nil {
			return nil // cancellation is not an error
		}
		if r.follower == nil {
			r.cfg.Bootstrap = r.cfg.knownBrokers()
		}
	}
	c, err := r.openFollower()
	if err != nil {
		return err
	}
	if err := assign(c, tp, from); err != nil {
		return err
	}
	defer func() { _ = c.Unassign() }()
	start()
	for ctx.Err() == nil {
		switch e := c.poll(ctx, idleWait).(type) {
		case *kafka.Message:
			deliver(e)
		case kafka.Error:
			if e.IsFatal() || IsDenied(e) {
				return fmt.Errorf("kafka: follow %s[%d]: %w", tp.Topic, tp.Partition, denied(e))
			}
			r.cfg.Logger.Debug("reader", "error", e)
		}
	}
	return nil
}

// Close closes the reader's clients. A later read opens new ones.
func (r *Reader) Close() {
	r.closeBounded()
	r.cfg.closeConsumer(r.follower)
	r.follower = nil
}

// closeBounded closes the client for bounded reads.
func (r *Reader) closeBounded() {
	if r.admin != nil {
		r.admin.a.Close()
	}
	r.cfg.closeConsumer(r.c)
	r.c, r.admin = nil, nil
}
