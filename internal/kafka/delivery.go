package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// Delivery is a number of records on their way to the brokers.
type Delivery struct {
	done   chan struct{}
	closed <-chan struct{} // the producer was

	mu   sync.Mutex
	left int
	err  error
	last map[TopicPartition]int64
}

// Deliver sends records, each partition's in order, and returns at once unless the queue is
// full. It does not try again: a record that cannot be written is an error of the Delivery, and
// later ones may arrive all the same, which is what numbers are for. Records must not be changed
// until the Delivery has ended.
func (p *Producer) Deliver(ctx context.Context, lists ...[]Record) *Delivery {
	records := byPartition(lists)
	d := &Delivery{done: make(chan struct{}), left: len(records) + 1, last: map[TopicPartition]int64{}}
	defer func() { d.arrived(nil) }()
	cur, err := p.current()
	if err != nil {
		d.fail(len(records), err)
		return d
	}
	for i := range records {
		m := message(records[i])
		m.Opaque = d
		err := cur.queue(ctx, m)
		if i == 0 && refuses(err) {
			// What others have given to this one may be lost, and they hear of it.
			if cur, err = p.replace(cur); err == nil {
				err = cur.queue(ctx, m)
			}
		}
		if err != nil {
			d.fail(len(records)-i, fmt.Errorf("kafka: write to %s[%d]: %w", records[i].Topic, records[i].Partition, err))
			break
		}
	}
	if cur != nil {
		d.closed = cur.done
	}
	return d
}

// byPartition puts the records of each partition next to each other, so that the library sends them in one request.
func byPartition(lists [][]Record) []*Record {
	var groups [][]*Record
	index := map[TopicPartition]int{}
	for _, list := range lists {
		for i := range list {
			r := &list[i]
			tp := TopicPartition{r.Topic, r.Partition}
			at, known := index[tp]
			if !known {
				at = len(groups)
				index[tp], groups = at, append(groups, nil)
			}
			groups[at] = append(groups[at], r)
		}
	}
	return slices.Concat(groups...)
}

// queue is produce, but waits while the queue is full.
func (i *idempotent) queue(ctx context.Context, m *kafka.Message) error {
	for {
		err := i.produce(m)
		if e, ok := errors.AsType[kafka.Error](err); !ok || e.Code() != kafka.ErrQueueFull {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Millisecond):
		}
	}
}

func (d *Delivery) report(m *kafka.Message) { d.arrived(m) }

func (d *Delivery) arrived(m *kafka.Message) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if m != nil {
		tp := TopicPartition{*m.TopicPartition.Topic, m.TopicPartition.Partition}
		if err := m.TopicPartition.Error; err == nil {
			d.last[tp] = max(d.last[tp], int64(m.TopicPartition.Offset))
		} else if d.err == nil { // the others say the same
			d.err = fmt.Errorf("kafka: write to %s[%d]: %w", tp.Topic, tp.Partition, err)
		}
	}
	if d.left--; d.left == 0 {
		close(d.done)
	}
}

func (d *Delivery) fail(records int, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.err = errors.Join(d.err, err)
	d.left -= records
}

// Wait waits until every in-sync replica has all records, and returns the offset of the last
// one in each partition. After an error some may have been written, and others not.
func (d *Delivery) Wait(ctx context.Context) (map[TopicPartition]int64, error) {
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
