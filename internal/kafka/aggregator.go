package kafka

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/writerid"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Owner is a function that sends a record directly to the worker that owns its partition, bypassing
// the log. If it returns nil, the record has taken effect. After any error other than ErrNotTaken, the
// outcome is unknown.
type Owner func(ctx context.Context, r record.Record) error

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
)

// Aggregator appends records like a Producer, but keeps at most one in flight per partition.
// Records sent in the meantime share the next aggregated record. It thus adds no latency under
// light load, and the cost per record falls as the load grows. It does not guarantee the order of
// records. It is safe for concurrent use.
//
// librdkafka's own batching is not used, because its broker thread spins while an idempotent
// producer's records wait: rd_kafka_toppar_producer_serve requests an immediate wakeup regardless
// of linger.ms.
type Aggregator struct {
	p     *Producer
	owner Owner

	mu    sync.Mutex
	lanes map[record.TopicPartition]*lane
	wg    sync.WaitGroup
}

// lane is the send queue of one partition.
type lane struct {
	// busy is true while a goroutine is running Aggregator.drain for this lane.
	busy    bool
	waiting []*batch
	size    int // size of the last record sent, in bytes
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
	records record.Builder
	done    chan struct{}
	err     error
}

// add assigns r a sequence number and adds it to the last batch, or to a new one if that is full.
// It returns the batch.
func (l *lane) add(r *record.Record) *batch {
	r.Sequence = l.sequence + 1
	if n := len(l.waiting); n > 0 && l.waiting[n-1].records.Add(r) {
		l.sequence++
		return l.waiting[n-1]
	}
	if now := time.Now(); now.After(l.expires) {
		l.writer, l.expires, l.sequence = writerid.Edge(now), now.Add(laneLife), 0
	}
	l.sequence++
	r.Writer, r.Sequence = l.writer, l.sequence
	w := &batch{records: record.Builder{SizeHint: l.size + l.size/4}, done: make(chan struct{})}
	w.records.Add(r)
	l.waiting = append(l.waiting, w)
	return w
}

// NewAggregator returns an Aggregator. It succeeds even if no broker is reachable. If owner is not
// nil, each record is offered to it before the log is used.
func NewAggregator(cfg Config, owner Owner) (*Aggregator, error) {
	p, err := NewProducer(cfg)
	if err != nil {
		return nil, err
	}
	return &Aggregator{p: p, owner: owner, lanes: map[record.TopicPartition]*lane{}}, nil
}

// Send adds a record to the send queue of its partition, and waits until the partition's owner or the brokers
// have confirmed it. It implements txnclient.Sender: an error without errdetail.OutcomeUnknown means that the
// record was not written.
func (p *Aggregator) Send(ctx context.Context, topic string, partition int32, key, value []byte) error {
	r := record.Record{Topic: topic, Partition: partition, Key: key, Value: value, Headers: traceHeaders(ctx)}
	if value == nil { // an aggregated record cannot hold a tombstone
		return p.p.send(ctx, r)
	}
	tp := record.TopicPartition{Topic: topic, Partition: partition}
	p.mu.Lock()
	l := p.lanes[tp]
	if l == nil {
		l = &lane{}
		p.lanes[tp] = l
	}
	w := l.add(&r)
	if !l.busy {
		l.busy = true
		p.wg.Go(func() { p.drain(l) })
	}
	p.mu.Unlock()
	select {
	case <-w.done:
		return w.err
	case <-ctx.Done():
		return sendError(ctx, topic, ctx.Err())
	}
}

// drain sends the batches of a lane until its queue is empty.
func (p *Aggregator) drain(l *lane) {
	// Yield, so that callers that were woken together can join the first batch.
	runtime.Gosched()
	for {
		p.mu.Lock()
		if l.busy = len(l.waiting) > 0; !l.busy {
			p.mu.Unlock()
			return
		}
		w := l.waiting[0]
		l.waiting, l.size = slices.Delete(l.waiting, 0, 1), len(w.records.Record().Value)
		p.mu.Unlock()
		w.err = p.send(l, w.records.Record())
		close(w.done)
	}
}

// send offers a record to the owner of its partition, and appends it to the log if the owner does
// not confirm it. The sequence numbers are the same on both paths, so each request runs once.
func (p *Aggregator) send(l *lane, r record.Record) error {
	ctx := context.Background() // SendTimeout bounds the wait
	if p.owner == nil || len(r.Value) > record.MaxAggregateBytes || time.Now().Before(l.pausedUntil) {
		return p.p.send(ctx, r)
	}
	switch err := p.owner(ctx, r); {
	case err == nil:
		return nil
	case errors.Is(err, ErrNotTaken):
		return p.p.send(ctx, r)
	}
	l.pausedUntil = time.Now().Add(ownerPause)
	if err := p.p.send(ctx, r); err != nil {
		// Even if the brokers rejected the record, the owner may have committed it.
		return txn.Errorf(errcode.Unavailable, "the owner of %s[%d] did not respond, and writing to the log failed: %w", r.Topic, r.Partition, err).
			With(errdetail.Outcome, errdetail.OutcomeUnknown)
	}
	return nil
}

// Close waits up to 5 s for records in flight, and then closes the producer.
func (p *Aggregator) Close() {
	p.p.Close()
	p.wg.Wait()
}
