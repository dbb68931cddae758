package txnsubmit

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Owner is a function that sends batches of requests directly to the workers that own their partitions, bypassing the
// log. It must not block. Within a bounded time, it must call done once for each batch, on any goroutine. If err is nil,
// batch i has taken effect, and nothing may read its messages any more. After any error other than
// txnstate.ErrNotTaken, the outcome is unknown.
type Owner func(batches []txnstate.Requests, done func(i int, err error))

// Log is the route of the requests that no owner confirms. *kafka.Producer implements it.
type Log interface {
	// SendRecord has the results of Sender.Send. It returns within a bounded time.
	SendRecord(ctx context.Context, r logrecord.Record) error
	Close()
}

const (
	// ownerPause is how long a partition's records go straight to the log after its owner has
	// failed to respond.
	ownerPause = time.Second
	// laneLife is how long a partition's send queue uses the same writer id. Partitions evict the
	// deduplication state of the oldest ids first, so renewing the id keeps a long-running edge
	// from being evicted.
	laneLife = 12 * time.Hour
	// laneWindow is the number of a partition's batches that its owner may have at a time. With more than one, the
	// owner runs new requests while it commits earlier ones.
	laneWindow = 8
	// fullOffer is the number of requests that make up for the cost of a batch; see lane.isDue.
	fullOffer = 32
	// laneBytes limits the requests that wait in a partition's send queue. The limits on calls do not, because a request
	// stays when its caller stops waiting. Each request counts receiptBytes more than its size.
	laneBytes, receiptBytes = 64 << 20, 2 << 10
	// sharedBytes is the size of all send queues below which one of them may exceed laneBytes. A single partition may
	// get all requests.
	sharedBytes = 4 * laneBytes
	// framingBytes bounds the tags, lengths and numbers that an aggregated record adds to a request.
	framingBytes = 48
)

// Aggregator is a Queue that numbers requests and chooses their route. It sends nothing for a partition while one of its
// batches is on the way to the log, or its owner is busy with enough others. Requests added in the meantime share the
// next batch. It thus adds no latency under light load, and the cost per request falls as the load grows. It does not
// guarantee the order of requests. It is safe for concurrent use.
//
// librdkafka's own batching is not used, because its broker thread spins while an idempotent
// producer's records wait: rd_kafka_toppar_producer_serve requests an immediate wakeup regardless
// of linger.ms.
type Aggregator struct {
	// OnAppend, if not nil, is called for each transaction that is sent to the log, with its size. It must not block, and
	// must be set before the first call of Add.
	OnAppend func(t *rkcyv1.Transaction, bytes int)

	log   Log
	owner Owner

	mu    sync.Mutex
	lanes map[logrecord.TopicPartition]*lane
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
	// owned is the number of requests in the offered batches.
	owned int
	// requests is the number of requests in the last batch sent.
	requests int
	// writer is the writer id of the lane's requests. It is replaced once its expiry time has
	// passed.
	writer  uint64
	expires time.Time
	// sequence is the sequence number of the last request.
	sequence    uint64
	pausedUntil time.Time // the owner is not tried before this time
}

// batch holds as many requests as fit into one record.
type batch struct {
	lane     *lane
	requests txnstate.Requests
	receipts []Receipt
	bytes    int // an upper bound for the size of the record
}

// hasRoom reports whether a request of the given size fits into b.
func (b *batch) hasRoom(size int) bool {
	return len(b.requests) < logrecord.MaxAggregateRecords && b.bytes+size <= logrecord.MaxAggregateBytes
}

// add assigns r a sequence number and adds it to the last batch, or to a new one if that is full.
func (l *lane) add(r *txnstate.Request, receipt Receipt) {
	size := len(r.Key) + r.Size + framingBytes
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	if n := len(l.waiting); n == 0 || !l.waiting[n-1].hasRoom(size) {
		l.beginBatch()
	}
	l.sequence++
	l.bytes += size + receiptBytes
	r.Writer, r.Sequence = l.writer, l.sequence
	b := l.waiting[len(l.waiting)-1]
	b.requests = append(b.requests, r)
	b.receipts = append(b.receipts, receipt)
	b.bytes += size
}

// beginBatch adds an empty batch. The writer id changes only here, because a record has a single one.
func (l *lane) beginBatch() {
	if now := time.Now(); now.After(l.expires) {
		l.writer = writerid.Edge(now)
		l.expires = now.Add(laneLife)
		l.sequence = 0
	}
	l.waiting = append(l.waiting, &batch{
		lane: l, requests: make(txnstate.Requests, 0, l.requests), receipts: make([]Receipt, 0, l.requests),
	})
}

// isDue reports whether the first waiting batch should be sent now. While the owner is busy with many requests, a few
// more can wait for company. Otherwise single calls would use up the window, and keep those behind them from the next commit.
func (l *lane) isDue() bool {
	if len(l.waiting) == 0 || l.logging > 0 || l.offered >= laneWindow {
		return false
	}
	return l.owned < laneWindow || len(l.waiting) > 1 || len(l.waiting[0].requests) >= min(l.owned/2, fullOffer)
}

// take removes the first waiting batch.
func (l *lane) take() *batch {
	b := l.waiting[0]
	l.waiting = slices.Delete(l.waiting, 0, 1)
	l.requests = len(b.requests)
	l.bytes -= b.bytes + len(b.requests)*receiptBytes
	return b
}

// NewAggregator returns an Aggregator, which takes ownership of log. If owner is not nil, each batch is offered to it
// before the log is used.
func NewAggregator(log Log, owner Owner) *Aggregator {
	return &Aggregator{log: log, owner: owner, lanes: map[logrecord.TopicPartition]*lane{}}
}

// waitingBytes returns the size of all send queues. The caller must hold a.mu.
func (a *Aggregator) waitingBytes() (n int) {
	for _, l := range a.queued {
		n += l.bytes
	}
	return n
}

// Add implements Queue. It does not block.
func (a *Aggregator) Add(_ context.Context, r *txnstate.Request, receipt Receipt) {
	tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	a.mu.Lock()
	l := a.lanes[tp]
	if l == nil {
		l = &lane{}
		a.lanes[tp] = l
	}
	if size := l.bytes; size >= laneBytes && a.waitingBytes() >= sharedBytes {
		a.mu.Unlock()
		receipt.Sent(txn.Errorf(errcode.ResourceExhausted,
			"the service is overloaded; nothing was submitted, try again later%s",
			staffnote.New("%d MiB of requests are waiting to be sent to partition %d of %s, the limit", size>>20, r.Partition, r.Topic)))
		return
	}
	if len(l.waiting) == 0 {
		a.queued = append(a.queued, l)
	}
	l.add(r, receipt)
	a.mu.Unlock()
}

// Flush sends the queued requests of all partitions that have room, and offers them to their owners together. The
// others follow as soon as there is room. Flush does not block.
func (a *Aggregator) Flush() {
	var batches []*batch
	a.mu.Lock()
	for _, l := range a.queued {
		for l.isDue() {
			b := l.take()
			a.wg.Add(1)
			if a.owner == nil || b.bytes > logrecord.MaxAggregateBytes || time.Now().Before(l.pausedUntil) {
				l.logging++
				go a.sendToLog(b, false)
				continue
			}
			l.offered++
			l.owned += len(b.requests)
			batches = append(batches, b)
		}
	}
	a.queued = slices.DeleteFunc(a.queued, func(l *lane) bool { return len(l.waiting) == 0 })
	a.mu.Unlock()
	if len(batches) == 0 {
		return
	}
	offers := make([]txnstate.Requests, len(batches))
	for i, b := range batches {
		offers[i] = b.requests
	}
	a.owner(offers, func(i int, err error) { a.returned(batches[i], err) })
}

// returned handles the owner's result for a batch, which goes to the log unless the owner has confirmed it. The
// sequence numbers are the same on both paths, so each request runs once.
func (a *Aggregator) returned(b *batch, err error) {
	unsure := err != nil && !errors.Is(err, txnstate.ErrNotTaken)
	a.mu.Lock()
	b.lane.offered--
	b.lane.owned -= len(b.requests)
	if err != nil {
		b.lane.logging++
	}
	if unsure {
		b.lane.pausedUntil = time.Now().Add(ownerPause)
	}
	more := len(b.lane.waiting) > 0
	a.mu.Unlock()
	if err != nil {
		go a.sendToLog(b, unsure)
		return
	}
	a.finish(b, nil, more)
	// The owner has finished with the requests. After any other result, a worker might still read them.
	for _, receipt := range b.receipts {
		if f, ok := receipt.(*firstVisit); ok {
			f.recycle()
		}
	}
}

// sendToLog appends a batch to the log. unsure is true if the owner may have committed it.
func (a *Aggregator) sendToLog(b *batch, unsure bool) {
	if a.OnAppend != nil {
		for _, r := range b.requests {
			a.OnAppend(r.Txn, r.Size)
		}
	}
	r := b.requests.Record()
	err := a.log.SendRecord(context.Background(), r)
	// The log's error alone might say that nothing was written, although the owner may have committed the batch.
	if err != nil && unsure {
		err = txn.Errorf(errcode.Unavailable, "the owner of %s[%d] did not respond, and writing to the log failed: %w",
			r.Topic, r.Partition, err).
			With(errdetail.Outcome, errdetail.OutcomeUnknown)
	}
	a.mu.Lock()
	b.lane.logging--
	more := len(b.lane.waiting) > 0
	a.mu.Unlock()
	a.finish(b, err, more)
}

// finish reports the outcome of a batch. more is true if other batches were waiting for it.
func (a *Aggregator) finish(b *batch, err error, more bool) {
	defer a.wg.Done()
	if more {
		a.Flush()
	}
	for _, receipt := range b.receipts {
		receipt.Sent(err)
	}
}

// Close closes the log, and waits for the batches in flight.
func (a *Aggregator) Close() {
	a.log.Close()
	a.wg.Wait()
}
