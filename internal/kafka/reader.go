package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

// Special offsets to read from.
const (
	// OffsetBeginning is the first record that the log still has.
	OffsetBeginning = int64(kafka.OffsetBeginning)
	// OffsetEnd is where the next record will be.
	OffsetEnd = int64(kafka.OffsetEnd)
)

// Reader reads partitions outside of any group. It is used by one goroutine.
type Reader struct {
	cfg Config
	// c is for reads with an end; admin shares its connections.
	c     *kafka.Consumer
	admin *Admin
	// follower is for reads without one, made when it is needed.
	follower *kafka.Consumer
}

// NewReader returns a reader. It does not fail while the brokers are away.
func NewReader(cfg Config) (*Reader, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	return &Reader{cfg: cfg}, nil
}

// open makes the client for ReadTo. It has several threads, and many readers never need it.
func (r *Reader) open() error {
	if r.c != nil {
		return nil
	}
	// Where the last records were deleted, the end shows only when a fetch comes back
	// empty: let it wait briefly.
	c, err := r.consumer(kafka.ConfigMap{
		"enable.partition.eof": true, "fetch.wait.max.ms": 10,
	})
	if err != nil {
		return err
	}
	a, err := kafka.NewAdminClientFromConsumer(c)
	if err != nil {
		return errors.Join(fmt.Errorf("kafka: reader: %w", err), c.Close())
	}
	r.c, r.admin = c, &Admin{cfg: r.cfg, a: a}
	return nil
}

// openFollower returns the client for reads without an end.
func (r *Reader) openFollower() (_ *kafka.Consumer, err error) {
	if r.follower == nil {
		r.closeBounded() // it would be idle from now on
		r.follower, err = r.consumer(kafka.ConfigMap{})
	}
	return r.follower, err
}

// end returns the high watermark of a partition.
func (r *Reader) end(ctx context.Context, tp record.TopicPartition) (int64, error) {
	if err := r.open(); err != nil {
		return 0, err
	}
	ends, err := r.admin.EndOffsets(ctx, []record.TopicPartition{tp})
	return ends[tp], err
}

func (r *Reader) consumer(more kafka.ConfigMap) (*kafka.Consumer, error) {
	more["group.id"] = "rocketcycle.reader" // the library wants one; nothing is committed
	c, err := kafka.NewConsumer(r.cfg.consumer(more))
	if err != nil {
		return nil, fmt.Errorf("kafka: reader: %w", err)
	}
	return c, nil
}

// ReadTo takes the high watermark of a partition, and then gives fn every record
// from offset from on until the position has reached it. It returns that position.
// An offset that the log no longer has counts as OffsetBeginning.
//
// A former leader that has not heard of the next one yet can tell a high watermark that is
// past. Who must not miss anything writes a record first, which only a leader acknowledges, or
// knows from the writer where the partition ends, and uses ReadPast.
func (r *Reader) ReadTo(ctx context.Context, tp record.TopicPartition, from int64, fn func(record.Record) error) (int64, error) {
	return r.ReadPast(ctx, tp, from, 0, fn)
}

// ReadPast is ReadTo, but the end is not below an offset that is known.
func (r *Reader) ReadPast(ctx context.Context, tp record.TopicPartition, from, least int64, fn func(record.Record) error) (int64, error) {
	end, err := r.end(ctx, tp)
	if err != nil {
		return 0, err
	}
	return r.ReadUntil(ctx, tp, from, max(end, least), fn)
}

// ReadUntil is ReadTo with an end that is known.
func (r *Reader) ReadUntil(ctx context.Context, tp record.TopicPartition, from, end int64, fn func(record.Record) error) (int64, error) {
	if end == 0 || from >= end {
		return end, nil
	}
	if err := r.open(); err != nil {
		return 0, err
	}
	if from == OffsetBeginning { // see firstOffset
		if err := r.admin.locate(ctx, []record.TopicPartition{tp}); err != nil {
			return 0, err
		}
	}
	if err := assign(r.c, tp, from); err != nil {
		return 0, err
	}
	defer func() { _ = r.c.Unassign() }()
	var records []record.Record // of one message, mostly a single one
	var trouble error           // the last, which tells more than a context that ended
	for {
		if err := ctx.Err(); err != nil {
			return 0, fmt.Errorf("kafka: read %s[%d] to %d at %s: %w", tp.Topic, tp.Partition, end, r.cfg.Bootstrap, errors.Join(err, trouble))
		}
		switch e := r.c.Poll(100).(type) {
		case *kafka.Message:
			at := int64(e.TopicPartition.Offset)
			if at >= end {
				return at, nil
			}
			records = recordOf(e).SplitTo(records[:0])
			for _, rec := range records {
				if err := fn(rec); err != nil {
					return 0, err
				}
			}
			if at+1 >= end {
				return end, nil
			}
		case kafka.PartitionEOF:
			if int64(e.Offset) >= end {
				return int64(e.Offset), nil
			}
		case kafka.Error:
			if e.IsFatal() || IsDenied(e) {
				return 0, fmt.Errorf("kafka: read %s[%d]: %w", tp.Topic, tp.Partition, denied(e))
			}
			trouble = e
			r.cfg.Logger.Debug("reader", "error", e)
		}
	}
}

// firstOffset returns where a new client starts. Until it knows the leader of a partition, it waits half a
// second before it looks for the beginning. Offset 0 leads to the same record.
func firstOffset(from int64) int64 {
	if from == OffsetBeginning {
		return 0
	}
	return from
}

func assign(c *kafka.Consumer, tp record.TopicPartition, from int64) error {
	at := theirPartitions([]record.TopicPartition{tp})
	at[0].Offset = kafka.Offset(from)
	if err := c.Assign(at); err != nil {
		return fmt.Errorf("kafka: assign %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	return nil
}

// Follow gives fn every record of a partition from offset from on
// until ctx ends. started, if not nil, is called once the position is known:
// whatever is written after that will be seen.
func (r *Reader) Follow(ctx context.Context, tp record.TopicPartition, from int64, started func(), fn func(record.Record)) error {
	if from == OffsetEnd {
		end, err := r.end(ctx, tp)
		if err != nil {
			return err
		}
		from = end
	}
	c, err := r.openFollower()
	if err != nil {
		return err
	}
	if err := assign(c, tp, firstOffset(from)); err != nil {
		return err
	}
	defer func() { _ = c.Unassign() }()
	if started != nil {
		started()
	}
	var records []record.Record
	for ctx.Err() == nil {
		switch e := c.Poll(100).(type) {
		case *kafka.Message:
			records = recordOf(e).SplitTo(records[:0])
			for _, rec := range records {
				fn(rec)
			}
		case kafka.Error:
			if e.IsFatal() || IsDenied(e) {
				return fmt.Errorf("kafka: follow %s[%d]: %w", tp.Topic, tp.Partition, denied(e))
			}
			r.cfg.Logger.Debug("reader", "error", e)
		}
	}
	return nil
}

// Close ends the reader.
func (r *Reader) Close() {
	r.closeBounded()
	r.closeClient(r.follower)
}

// closeBounded closes the client for reads with an end.
func (r *Reader) closeBounded() {
	if r.admin != nil {
		r.admin.a.Close()
	}
	r.closeClient(r.c)
	r.c, r.admin = nil, nil
}

func (r *Reader) closeClient(c *kafka.Consumer) {
	if c == nil {
		return
	}
	if err := c.Close(); err != nil {
		r.cfg.Logger.Debug("reader did not close cleanly", "error", err)
	}
}
