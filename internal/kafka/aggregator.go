package kafka

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/writerid"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Owner is a function that sends records directly to the workers that own their partitions, bypassing the log. It must
// not block. Within a bounded time, it must call done once for each record, on any goroutine. If err is nil, record i
// has taken effect. After any error other than ErrNotTaken, the outcome is unknown.
type Owner func(records []record.Record, done func(i int, err error))

// A Receipt is called once for its record, with the error that Aggregator.Send would return. It must not block.
type Receipt = interface{ Sent(err error) }

// ErrNotTaken is returned by an Owner that has not accepted a record and never will.
var ErrNotTaken = errors.New("kafka: the owner did not accept the record; send it through the log")

const (
	// ownerPause is how long a partition's records go straight to the log after its owner has
	// failed to respond.
	ownerPause = time.Second
	// laneLife is how long a partition's send queue uses the same writer id. Partitions evict the
	// deduplication state of the oldest ids first, so renewing the id keeps a long-running edge
	// from being evicted.
	laneLife = 12 * time.Hour
	// laneWindow is the number of a partition's records that its owner may have at a time. With more than one, the
	// owner runs new requests while it commits earlier ones.
	laneWindow = 8
	// laneBytes limits the requests that wait in a partition's send queue. The limits on calls do not, because a request
	// stays when its caller stops waiting. Each request counts receiptBytes more than its size.
	laneBytes, receiptBytes = 64 << 20, 1 << 10
)

// Aggregator appends records like a Producer, but sends nothing for a partition while one of its records is on the
// way to the log, or laneWindow of them are with its owner. Records added in the meantime share the next aggregated
// record. It thus adds no latency under light load, and the cost per record falls as the load grows. It does not
// guarantee the order of records. It is safe for concurrent use.
//
// librdkafka's own batching is not used, because its broker thread spins while an idempotent
// producer's records wait: rd_kafka_toppar_producer_serve requests an immediate wakeup regardless
// of linger.ms.
type Aggregator struct {
	p     *Producer
	owner Owner

	mu    sync.Mutex
	lanes map[record.TopicPartition]*lane
	// queued lists the lanes that have waiting batches.
	queued []*lane
	// wg counts the batches in flight.
	wg sync.WaitGroup
}

// lane is the send queue of one partition.
type lane struct {
	waiting []*batch
	bytes   int // of the waiting batches
	// offered and logging are the numbers of batches that are with the owner and on the way to the log.
	offered, logging int
	// requests is the number of requests in the last batch sent.
	requests int
	// buffer is free memory in which to build the next batch, or nil.
	buffer []byte
	// writer is the writer id of the lane's requests. It is replaced once its expiry time has
	// passed.
	writer  uint64
	expires time.Time
	// sequence is the sequence number of the last request.
	sequence    uint64
	pausedUntil time.Time // the owner is not tried before this time
}

// batch is a queued log record, which holds one or more requests.
type batch struct {
	lane     *lane
	records  record.Builder
	record   record.Record // set by take
	receipts []Receipt
	bytes    int // counted against laneBytes
}

// add assigns r a sequence number and adds a copy of it to the last batch, or to a new one if that is full.
func (l *lane) add(r *record.Record, receipt Receipt) {
	size := len(r.Key) + len(r.Value) + receiptBytes
	l.bytes += size
	r.Sequence = l.sequence + 1
	if n := len(l.waiting); n > 0 && l.waiting[n-1].records.Add(r) {
		l.sequence++
		b := l.waiting[n-1]
		b.receipts, b.bytes = append(b.receipts, receipt), b.bytes+size
		return
	}
	if now := time.Now(); now.After(l.expires) {
		l.writer, l.expires, l.sequence = writerid.Edge(now), now.Add(laneLife), 0
	}
	l.sequence++
	r.Writer, r.Sequence = l.writer, l.sequence
	r.Key, r.Value = bytes.Clone(r.Key), bytes.Clone(r.Value) // a Builder copies all records but its first
	b := &batch{lane: l, records: record.Builder{Buffer: l.buffer}, receipts: make([]Receipt, 1, 1+l.requests), bytes: size}
	b.records.Add(r)
	b.receipts[0] = receipt
	l.waiting, l.buffer = append(l.waiting, b), nil
}

// take removes the first waiting batch. It copies an aggregated value, which wastes less memory than growing a new one
// for each batch.
func (l *lane) take() *batch {
	b := l.waiting[0]
	l.waiting, l.requests, l.bytes = slices.Delete(l.waiting, 0, 1), len(b.receipts), l.bytes-b.bytes
	b.record, l.buffer = b.records.Record(), b.records.Buffer
	if l.requests > 1 {
		l.buffer, b.record.Value = b.record.Value, bytes.Clone(b.record.Value)
	}
	b.records = record.Builder{}
	return b
}

// NewAggregator returns an Aggregator. It succeeds even if no broker is reachable. If owner is not
// nil, each record is offered to it before the log is used.
func NewAggregator(cfg Config, owner Owner) (*Aggregator, error) {
	open := NewProducer
	if owner != nil && cfg.Pool != nil { // the log may never be needed
		open = newLazyProducer
	}
	p, err := open(cfg)
	if err != nil {
		return nil, err
	}
	return &Aggregator{p: p, owner: owner, lanes: map[record.TopicPartition]*lane{}}, nil
}

// Send adds a record to the send queue of its partition, and waits until the partition's owner or the brokers
// have confirmed it. It implements txnclient.Sender: an error without errdetail.OutcomeUnknown means that the
// record was not written.
func (p *Aggregator) Send(ctx context.Context, topic string, partition int32, key, value []byte) error {
	if value == nil { // an aggregated record cannot hold a tombstone
		return p.p.Send(ctx, topic, partition, key, value)
	}
	sent := make(channelReceipt, 1)
	p.Add(ctx, topic, partition, key, value, sent)
	p.Flush()
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return sendError(ctx, topic, ctx.Err())
	}
}

type channelReceipt chan error

func (c channelReceipt) Sent(err error) { c <- err }

// Add adds a copy of a record, which must have a value, to the send queue of its partition. The caller must call Flush.
// ctx only carries the trace.
func (p *Aggregator) Add(ctx context.Context, topic string, partition int32, key, value []byte, receipt Receipt) {
	r := record.Record{Topic: topic, Partition: partition, Key: key, Value: value, Headers: traceHeaders(ctx)}
	tp := record.TopicPartition{Topic: topic, Partition: partition}
	p.mu.Lock()
	l := p.lanes[tp]
	if l == nil {
		l = &lane{}
		p.lanes[tp] = l
	}
	if l.bytes >= laneBytes {
		p.mu.Unlock()
		receipt.Sent(txn.Errorf(errcode.ResourceExhausted,
			"%d MiB of requests are waiting to be sent to %s[%d], the limit; nothing was submitted, try again later",
			laneBytes>>20, topic, partition))
		return
	}
	if len(l.waiting) == 0 {
		p.queued = append(p.queued, l)
	}
	l.add(&r, receipt)
	p.mu.Unlock()
}

// Flush sends the queued records of all partitions that have room, and offers them to their owners together. The
// others follow as soon as there is room. Flush does not block.
func (p *Aggregator) Flush() {
	var batches []*batch
	p.mu.Lock()
	for _, l := range p.queued {
		for len(l.waiting) > 0 && l.logging == 0 && l.offered < laneWindow {
			b := l.take()
			p.wg.Add(1)
			if p.owner == nil || len(b.record.Value) > record.MaxAggregateBytes || time.Now().Before(l.pausedUntil) {
				l.logging++
				go p.log(b, false)
				continue
			}
			l.offered++
			batches = append(batches, b)
		}
	}
	p.queued = slices.DeleteFunc(p.queued, func(l *lane) bool { return len(l.waiting) == 0 })
	p.mu.Unlock()
	if len(batches) == 0 {
		return
	}
	records := make([]record.Record, len(batches))
	for i, b := range batches {
		records[i] = b.record
	}
	p.owner(records, func(i int, err error) { p.returned(batches[i], err) })
}

// returned handles the owner's result for a batch, which goes to the log unless the owner has confirmed it. The
// sequence numbers are the same on both paths, so each request runs once.
func (p *Aggregator) returned(b *batch, err error) {
	unsure := err != nil && !errors.Is(err, ErrNotTaken)
	p.mu.Lock()
	b.lane.offered--
	if err != nil {
		b.lane.logging++
	}
	if unsure {
		b.lane.pausedUntil = time.Now().Add(ownerPause)
	}
	more := len(b.lane.waiting) > 0
	p.mu.Unlock()
	if err != nil {
		go p.log(b, unsure)
		return
	}
	p.finish(b, nil, more)
}

// log appends a batch to the log. unsure is true if the owner may have committed it.
func (p *Aggregator) log(b *batch, unsure bool) {
	r := b.record
	err := p.p.send(context.Background(), r) // SendTimeout bounds the wait
	if err != nil && unsure {
		err = txn.Errorf(errcode.Unavailable, "the owner of %s[%d] did not respond, and writing to the log failed: %w",
			r.Topic, r.Partition, err).
			With(errdetail.Outcome, errdetail.OutcomeUnknown)
	}
	p.mu.Lock()
	b.lane.logging--
	more := len(b.lane.waiting) > 0
	p.mu.Unlock()
	p.finish(b, err, more)
}

// finish reports the outcome of a batch. more is true if other batches were waiting for it.
func (p *Aggregator) finish(b *batch, err error, more bool) {
	defer p.wg.Done()
	if more {
		p.Flush()
	}
	for _, receipt := range b.receipts {
		receipt.Sent(err)
	}
}

// Close waits up to 5 s for records in flight, and then closes the producer.
func (p *Aggregator) Close() {
	p.p.Close()
	p.wg.Wait()
}
