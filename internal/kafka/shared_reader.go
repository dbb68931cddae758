package kafka

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

const (
	// maxSharedRead is the largest number of offsets that a Reader reads through its SharedReader. A longer read
	// gets its own client, so that it does not delay the short ones.
	maxSharedRead = 4096
	// sharedPollWait is the longest that a new read waits for the poll in progress.
	sharedPollWait = 2 * time.Millisecond
	// sharedIdle is the time without reads after which a SharedReader closes its client.
	sharedIdle = 8 * time.Second
)

// SharedReader serves the short reads of many Readers with one client; see Config.Shared. Creating, connecting and
// closing a client takes much longer than such a read. The reads come in bursts, such as a takeover, and the client is
// closed between them. A SharedReader is safe for concurrent use.
type SharedReader struct {
	cfg   Config
	admin *Admin
	// requests carries new reads to the goroutine that owns c.
	requests chan *sharedRead
	// closed is closed by Close.
	closed chan struct{}
	wg     sync.WaitGroup

	// The remaining fields belong to the goroutine that owns c.

	// c is nil while the reader is idle.
	c *consumer

	// running maps each assigned partition to its read.
	running map[logrecord.TopicPartition]*sharedRead
	// waiting lists the reads that have not started. A partition has one read at a time.
	waiting []*sharedRead
	// located is the set of topics that were passed to lookUpLeaders.
	located map[string]bool
	// lastErr is the last error that the client has reported during the running reads, or nil.
	lastErr error
}

// sharedRead is one call of Reader.ReadUntil.
type sharedRead struct {
	ctx  context.Context //nolint:containedctx // the read runs on another goroutine than its caller
	tp   logrecord.TopicPartition
	from int64
	boundedRead

	// reached and err are the result. They are valid once done is closed.
	reached int64
	err     error
	done    chan struct{}
}

var errReaderClosed = errors.New("kafka: the reader is closed")

// NewSharedReader returns a SharedReader that asks admin for end offsets. It succeeds even if no broker is reachable.
func NewSharedReader(cfg Config, admin *Admin) (*SharedReader, error) {
	r, err := NewReader(cfg)
	if err != nil {
		return nil, err
	}
	s := &SharedReader{
		cfg: r.cfg, admin: admin, requests: make(chan *sharedRead), closed: make(chan struct{}),
		running: map[logrecord.TopicPartition]*sharedRead{},
	}
	s.wg.Go(s.run)
	return s, nil
}

// Close fails the reads in progress, and closes the client.
func (s *SharedReader) Close() {
	close(s.closed)
	s.wg.Wait()
	s.cfg.closeConsumer(s.c)
}

// open creates the client, unless there is one.
func (s *SharedReader) open() (err error) {
	if s.c != nil {
		return nil
	}
	cfg := s.cfg
	cfg.Bootstrap = s.admin.knownBrokers(context.Background()) // the configured ones may all be dead
	// A new read waits for the fetch in progress, so keep fetches short.
	s.c, err = newConsumer(cfg,
		cfg.consumer(kafka.ConfigMap{"group.id": readerGroup, "enable.partition.eof": true, "fetch.wait.max.ms": 2}))
	if err != nil {
		return fmt.Errorf("kafka: reader: %w", err)
	}
	s.located = map[string]bool{}
	connect(s.c)
	return nil
}

// readUntil implements Reader.ReadUntil. It calls fn on another goroutine, but not after it has returned.
func (s *SharedReader) readUntil(
	ctx context.Context, tp logrecord.TopicPartition, from, end int64, fn func(logrecord.Record) error,
) (int64, error) {
	r := &sharedRead{ctx: ctx, tp: tp, from: from, boundedRead: boundedRead{end: end, fn: fn}, done: make(chan struct{})}
	select {
	case s.requests <- r:
	case <-s.closed:
		return 0, errReaderClosed
	}
	// Do not also wait for ctx: fn may be running. The other goroutine notices the cancellation, and ends the read.
	<-r.done
	return r.reached, r.err
}

func (s *SharedReader) run() {
	for {
		if len(s.running)+len(s.waiting) == 0 {
			s.lastErr = nil
			var idle <-chan time.Time
			if s.c != nil {
				idle = time.After(sharedIdle)
			}
			select {
			case r := <-s.requests:
				s.waiting = append(s.waiting, r)
			case <-idle:
				c := s.c
				s.c = nil
				s.wg.Go(func() { s.cfg.closeConsumer(c) })
				continue
			case <-s.closed:
				return
			}
		}
		select {
		case r := <-s.requests:
			// Collect all new reads first, so that one call assigns their partitions.
			s.waiting = append(s.waiting, r)
			continue
		case <-s.closed:
			s.failAll(errReaderClosed)
			return
		default:
		}
		if err := s.open(); err != nil {
			s.failAll(err)
			continue
		}
		s.startWaiting()
		s.poll()
	}
}

// startWaiting assigns the partitions of the waiting reads, unless they are being read.
func (s *SharedReader) startWaiting() {
	var at []kafka.TopicPartition
	left := s.waiting[:0]
	for _, r := range s.waiting {
		switch {
		case r.ctx.Err() != nil:
			s.finish(r, 0, r.ctx.Err())
		case s.running[r.tp] != nil:
			left = append(left, r)
		default:
			if !s.located[r.tp.Topic] {
				lookUpLeaders(s.c, r.tp.Topic, briefLookup)
			}
			s.running[r.tp], s.located[r.tp.Topic] = r, true
			at = append(at, kafka.TopicPartition{Topic: &r.tp.Topic, Partition: r.tp.Partition, Offset: kafka.Offset(r.from)})
		}
	}
	clear(s.waiting[len(left):])
	s.waiting = left
	if len(at) == 0 {
		return
	}
	if err := s.c.IncrementalAssign(at); err != nil {
		s.failAll(fmt.Errorf("kafka: assign %d partitions: %w", len(at), err))
	}
}

// poll handles the available events, and ends the reads that were canceled.
func (s *SharedReader) poll() {
	const maxEvents = 256
	for i, wait := 0, sharedPollWait; i < maxEvents && len(s.running) > 0; i, wait = i+1, 0 {
		event := s.c.poll(context.Background(), wait)
		if event == nil {
			break
		}
		s.handle(event)
	}
	for tp, r := range s.running {
		if err := r.ctx.Err(); err != nil {
			s.finish(r, 0, fmt.Errorf("kafka: read %s[%d] to %d at %s: %w",
				tp.Topic, tp.Partition, r.end, s.cfg.Bootstrap, errors.Join(err, s.lastErr)))
		}
	}
}

func (s *SharedReader) handle(event kafka.Event) {
	var tp logrecord.TopicPartition
	switch e := event.(type) {
	case *kafka.Message:
		tp = logrecord.TopicPartition{Topic: *e.TopicPartition.Topic, Partition: e.TopicPartition.Partition}
	case kafka.PartitionEOF:
		tp = logrecord.TopicPartition{Topic: *e.Topic, Partition: e.Partition}
	case kafka.Error:
		if e.IsFatal() || IsDenied(e) { // the event does not name the partition
			s.failAll(fmt.Errorf("kafka: read: %w", denied(e)))
		}
		s.lastErr = e
		s.cfg.Logger.Debug("reader", "error", e)
	}
	if r := s.running[tp]; r != nil { // otherwise the event was fetched before its read ended
		if reached, done, err := r.take(event); done {
			s.finish(r, reached, err)
		}
	}
}

// finish ends a read. If it was running, the client discards its prefetched records.
func (s *SharedReader) finish(r *sharedRead, reached int64, err error) {
	if s.running[r.tp] == r {
		delete(s.running, r.tp)
		_ = s.c.IncrementalUnassign(toKafkaPartitions([]logrecord.TopicPartition{r.tp})) // fails only if the partition was not assigned
	}
	r.reached, r.err = reached, err
	close(r.done)
}

func (s *SharedReader) failAll(err error) {
	for _, r := range s.running {
		s.finish(r, 0, err)
	}
	for _, r := range s.waiting {
		s.finish(r, 0, err)
	}
	s.waiting = nil
}
