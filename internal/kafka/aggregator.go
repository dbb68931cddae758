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

// Owner takes a record without the log, where somebody who reads the partition does. Once it returns nil
// the record has its effect, and the log gets a copy of its visits. An error that is not ErrNotTaken says that it may
// have been taken or not.
type Owner func(ctx context.Context, r record.Record) error

// ErrNotTaken is of an Owner that has not taken a record, and will not.
var ErrNotTaken = errors.New("kafka: the record belongs into the log")

const (
	// ownerPause is how long the log is used after an owner has not answered.
	ownerPause = time.Second
	// laneLife is how long a lane keeps its writer id. Partitions evict the oldest ids first, so
	// renewing the id keeps a long-running edge from being evicted.
	laneLife = 12 * time.Hour
)

// Aggregator appends records as a Producer does. Those that are sent while another record
// of their partition is on its way wait for that, and then share one record of the log.
// So nobody waits for others while there is little to do, and what a record costs
// sinks as more come. Their order does not count. Safe for concurrent use.
//
// librdkafka would gather them as well, but its thread does nothing but look at the
// clock while records wait for others of an idempotent producer: whatever linger.ms is,
// rd_kafka_toppar_producer_serve asks to be called again at once.
type Aggregator struct {
	p     *Producer
	owner Owner

	mu    sync.Mutex
	lanes map[record.TopicPartition]*lane
	wg    sync.WaitGroup
}

// lane is what is sent to one partition, a record at a time.
type lane struct {
	busy    bool
	waiting []*parcel
	size    int // of the last one
	// writer is the id under which requests are numbered, until expires.
	writer  uint64
	expires time.Time
	// number is the sequence number of the last request.
	number uint64
	paused time.Time // until when no owner is asked
}

// parcel is a record that waits for its lane: one request, or a pack of several.
type parcel struct {
	records record.Builder
	done    chan struct{}
	err     error
}

// add numbers a request and appends it to the last parcel, or to a new one if that is full.
// It returns the parcel.
func (l *lane) add(r *record.Record) *parcel {
	r.Sequence = l.number + 1
	if n := len(l.waiting); n > 0 && l.waiting[n-1].records.Add(r) {
		l.number++
		return l.waiting[n-1]
	}
	if now := time.Now(); now.After(l.expires) {
		l.writer, l.expires, l.number = writerid.Edge(now), now.Add(laneLife), 0
	}
	l.number++
	r.Writer, r.Sequence = l.writer, l.number
	w := &parcel{records: record.Builder{SizeHint: l.size + l.size/4}, done: make(chan struct{})}
	w.records.Add(r)
	l.waiting = append(l.waiting, w)
	return w
}

// NewAggregator returns a Packer. It does not fail while the brokers are away. Records go to owner first,
// unless it is nil.
func NewAggregator(cfg Config, owner Owner) (*Aggregator, error) {
	p, err := NewProducer(cfg)
	if err != nil {
		return nil, err
	}
	return &Aggregator{p: p, owner: owner, lanes: map[record.TopicPartition]*lane{}}, nil
}

// Send implements txnclient.Sender, as Producer.Send does.
func (p *Aggregator) Send(ctx context.Context, topic string, partition int32, key, value []byte) error {
	r := record.Record{Topic: topic, Partition: partition, Key: key, Value: value, Headers: traceHeaders(ctx)}
	if value == nil { // a pack cannot hold a tombstone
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

// drain sends what has come for a lane, until nothing is left.
func (p *Aggregator) drain(l *lane) {
	// Callers that are about to send, since they were answered together, say, go first.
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
	ctx := context.Background() // for SendTimeout at most
	if p.owner == nil || len(r.Value) > record.MaxAggregateBytes || time.Now().Before(l.paused) {
		return p.p.send(ctx, r)
	}
	switch err := p.owner(ctx, r); {
	case err == nil:
		return nil
	case errors.Is(err, ErrNotTaken):
		return p.p.send(ctx, r)
	}
	l.paused = time.Now().Add(ownerPause)
	if err := p.p.send(ctx, r); err != nil {
		// Even if the brokers rejected the record, the owner may have committed it.
		return txn.Errorf(errcode.Unavailable, "the owner of %s[%d] did not respond, and writing to the log failed: %w", r.Topic, r.Partition, err).
			With(errdetail.Outcome, errdetail.OutcomeUnknown)
	}
	return nil
}

// Close waits up to 5 s for what is under way, and gives up the rest.
func (p *Aggregator) Close() {
	p.p.Close()
	p.wg.Wait()
}
