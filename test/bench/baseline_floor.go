package main

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// floor is the client side of the "bare commit" baseline, which child_floor.go describes. It uses
// the same Kafka producer and reader as an edge, but none of the edge's other code.
type floor struct {
	child      *child
	partitions int
	producer   *kafka.Aggregator
	reader     *kafka.Reader
	stop       context.CancelFunc
	wg         sync.WaitGroup
	fault      error

	next    atomic.Uint64
	mu      sync.Mutex
	waiting map[uint64]chan struct{}
}

func newFloor(ctx context.Context, bootstrap string, partitions int) (*floor, error) {
	log := kafka.Config{Bootstrap: bootstrap, ClientID: "bench"}
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return nil, err
	}
	_, err = admin.EnsureTopics(ctx, []kafka.TopicSpec{
		{Name: floorTopic, Partitions: partitions, Replication: 1}, {Name: floorResponses, Partitions: 1, Replication: 1},
		{Name: floorJournal, Partitions: 1, Replication: 1},
	})
	admin.Close()
	if err != nil {
		return nil, err
	}
	f := &floor{partitions: partitions, waiting: map[uint64]chan struct{}{}}
	if f.child, err = startChild("floor", floorConfig{Bootstrap: bootstrap, Partitions: partitions}, nil); err != nil {
		return nil, err
	}
	if f.producer, err = kafka.NewAggregator(log, nil); err != nil {
		return nil, err
	}
	if f.reader, err = kafka.NewReader(log); err != nil {
		return nil, err
	}
	follow, stop := context.WithCancel(ctx)
	f.stop = stop
	started, ended := make(chan struct{}), make(chan struct{})
	f.wg.Go(func() {
		defer close(ended)
		f.fault = f.reader.Follow(follow, record.TopicPartition{Topic: floorResponses}, kafka.OffsetEnd, func() { close(started) }, f.deliver)
	})
	select {
	case <-started:
		return f, nil
	case <-ended:
		return nil, errors.Join(errors.New("cannot read the responses of the bare commit baseline"), f.fault)
	}
}

func (f *floor) deliver(r record.Record) {
	id := binary.BigEndian.Uint64(r.Value)
	f.mu.Lock()
	defer f.mu.Unlock()
	if done := f.waiting[id]; done != nil {
		close(done)
		delete(f.waiting, id)
	}
}

func (f *floor) op(ctx context.Context, _ int, rnd *rand.Rand) error {
	id := f.next.Add(1)
	value := make([]byte, floorBytes)
	binary.BigEndian.PutUint64(value, id)
	done := make(chan struct{})
	f.mu.Lock()
	f.waiting[id] = done
	f.mu.Unlock()
	if err := f.producer.Send(ctx, floorTopic, int32(rnd.IntN(f.partitions)), value[:8], value); err != nil { //nolint:gosec // the value is too small to overflow
		return err
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (f *floor) close() error {
	f.stop()
	f.wg.Wait()
	f.reader.Close()
	f.producer.Close()
	return errors.Join(f.fault, f.child.stop())
}
