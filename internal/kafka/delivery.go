package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Delivery tracks a batch of records until the brokers acknowledge them.
type Delivery struct {
	done   chan struct{}
	closed <-chan struct{} // closed when the producer closes

	mu   sync.Mutex
	left int
	err  error
	last map[logrecord.TopicPartition]int64
}

func newDelivery(records int) *Delivery {
	// Count one extra record, so that the Delivery cannot finish early. The sender releases that
	// count once it has queued all records.
	return &Delivery{done: make(chan struct{}), left: records + 1, last: map[logrecord.TopicPartition]int64{}}
}

// Deliver sends records, preserving their order within each partition. It blocks only while the
// queue is full, or while the producer's first record for one of the partitions is in flight. It
// does not retry. If a record cannot be written, the Delivery fails, but later records may still be
// written, so readers must check sequence numbers. The caller must not modify the records until the
// Delivery has finished.
func (p *Producer) Deliver(ctx context.Context, lists ...[]logrecord.Record) *Delivery {
	cur, err := p.current()
	if err != nil {
		d := newDelivery(0)
		d.finish(1, err)
		return d
	}
	records := cur.sendOrder(logrecord.ByPartition(lists))
	d := newDelivery(len(records))
	defer d.finish(1, nil)
	for i, r := range records {
		m := message(r)
		err := cur.queue(ctx, m, d)
		if i == 0 && isBroken(err) {
			// Records that other callers queued on the broken producer may be lost; those callers
			// get errors.
			if cur, err = p.replace(cur); err == nil {
				err = cur.queue(ctx, m, d)
			}
		}
		if err != nil {
			d.finish(len(records)-i, fmt.Errorf("kafka: write to %s[%d]: %w", r.Topic, r.Partition, err))
			break
		}
	}
	if cur != nil {
		d.closed = cur.done
	}
	return d
}

// pacedBytes is the amount of data after which DeliverPaced waits for the brokers.
const pacedBytes = 2 << 20

// DeliverPaced is like Deliver followed by Wait, but for any amount of data. Config.SendTimeout starts when a record is
// queued, so a backlog that is queued at once fails on every attempt if the brokers need longer than that for all of it.
// It returns no offsets if it fails.
func (p *Producer) DeliverPaced(ctx context.Context, records []logrecord.Record) (map[logrecord.TopicPartition]int64, error) {
	last := map[logrecord.TopicPartition]int64{}
	for len(records) > 0 {
		n := 0
		for size := 0; n < len(records) && size < pacedBytes; n++ {
			size += records[n].Size()
		}
		offsets, err := p.Deliver(ctx, records[:n]).Wait(ctx)
		if err != nil {
			return nil, err
		}
		maps.Copy(last, offsets)
		records = records[n:]
	}
	return last, nil
}

// sendOrder flattens groups of records, one group per partition, into the order in which to send them. When
// the producer writes to a partition for the first time, later records must wait until the first is
// acknowledged (see firstRecord). Those later records go to the end of the result, so that the first records
// of all such partitions are in flight together.
func (i *idempotent) sendOrder(groups [][]*logrecord.Record) []*logrecord.Record {
	var waiting [][]*logrecord.Record
	for n, g := range groups {
		if i.isNew(logrecord.TopicPartition{Topic: g[0].Topic, Partition: g[0].Partition}) {
			groups[n], waiting = g[:1], append(waiting, g[1:])
		}
	}
	return slices.Concat(append(groups, waiting...)...)
}

// queue hands a record to the library by calling i.produce, and retries for as long as the library's queue is
// full and ctx is not done. The record's outcome is reported to sender later.
func (i *idempotent) queue(ctx context.Context, m *kafka.Message, sender reporter) error {
	for {
		err := i.produce(ctx, m, sender)
		if e, ok := errors.AsType[kafka.Error](err); !ok || e.Code() != kafka.ErrQueueFull {
			return err
		}
		if err := supervise.Sleep(ctx, time.Millisecond); err != nil {
			return err
		}
	}
}

func (d *Delivery) report(tp logrecord.TopicPartition, offset int64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil {
		d.last[tp] = max(d.last[tp], offset)
	} else if d.err == nil { // keep only the first error
		d.err = fmt.Errorf("kafka: write to %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	d.left--
	if d.left == 0 {
		close(d.done)
	}
}

// finish accounts for n records that will get no delivery report, and records err if it is not nil.
func (d *Delivery) finish(n int, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil {
		d.err = errors.Join(d.err, err)
	}
	d.left -= n
	if d.left == 0 {
		close(d.done)
	}
}

// Wait blocks until all in-sync replicas have all records, and returns the offset of the last
// record in each partition. After an error, any subset of the records may have been written.
func (d *Delivery) Wait(ctx context.Context) (map[logrecord.TopicPartition]int64, error) {
	select {
	case <-d.done:
	case <-ctx.Done():
		return nil, fmt.Errorf("kafka: delivery: %w", ctx.Err())
	case <-d.closed:
		select {
		case <-d.done:
		default:
			return nil, errClosed
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.last, d.err
}
