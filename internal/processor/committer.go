package processor

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// How many batches may be on their way at once, and how large they may be together.
const (
	maxUndeliveredBatches = 1024
	maxUndeliveredBytes   = 2 * engine.MaxBatchBytes
)

// A request to a broker costs as much as dozens of records, and is for one partition only. So under steady load, what no
// caller waits for is sent in rounds: one per roundTime, plus roundTimeEach for each partition in it, up to roundTimeMax.
// A worker that was idle saves up to roundCredit of that time, and sends at once while it lasts.
//
// Large batches mean that callers queue up. Then the CPU is better spent on them: the pause is as long again for
// every busyBatch answers in a batch. A checkpoint, or roundBytes, ends any pause.
const (
	flushInterval             = 20 * time.Millisecond
	flushIntervalPerPartition = time.Millisecond
	maxFlushInterval          = 200 * time.Millisecond
	maxFlushCredit            = time.Second
	flushBytes                = 16 << 20
	busyBatchResponses        = 24
)

// committer writes the batches of a worker to its journal, one after another, and sends what
// follows from them. It is given up as a whole once something does not arrive: whoever takes its
// partitions over, mostly the same worker, sends that again.
type committer struct {
	journal *journal.Journal
	buffer  []byte // of the last commit, for the next
	// fast has what somebody waits for: the journal, messages and answers. bulk has the rest.
	fast, bulk *kafka.Producer

	//nolint:containedctx // the lifetime of what is on its way
	ctx  context.Context
	stop context.CancelCauseFunc
	wg   sync.WaitGroup

	// Batches go through both, in order.
	respondQueue, flushQueue chan *committedBatch
	// unacknowledged counts batches whose messages may not have arrived.
	unacknowledged atomic.Int64

	responses responseQueue
	capacity  *semaphore.Weighted // of sendingBytes

	mu          sync.Mutex
	undelivered int // batches that have not arrived
	delivered   []*committedBatch
	wake        chan struct{} // has an element when arrived has, or when something failed
}

// committedBatch is a batch whose effects are on their way.
type committedBatch struct {
	batch *engine.Batch
	// from is the offset of the journal behind the batch.
	from      int64
	bytes     int64
	copies    []record.Record
	messages  *kafka.Delivery
	responded bool
	// last has the last offsets of a round, for its last batch.
	last map[record.TopicPartition]int64
}

// responseQueue keeps answers in order on their way to the response topic.
type responseQueue struct {
	mu     sync.Mutex
	unsent []record.Record
	sent   []*kafka.Delivery
}

func newCommitter(ctx context.Context, journal *journal.Journal, fast, bulk *kafka.Producer) *committer {
	c := &committer{
		journal: journal, fast: fast, bulk: bulk, wake: make(chan struct{}, 1), capacity: semaphore.NewWeighted(maxUndeliveredBytes),
		respondQueue: make(chan *committedBatch, maxUndeliveredBatches), flushQueue: make(chan *committedBatch, maxUndeliveredBatches),
	}
	c.ctx, c.stop = context.WithCancelCause(ctx)
	c.wg.Go(c.respondLoop)
	c.wg.Go(c.flushLoop)
	return c
}

// close gives up what is on its way. It may arrive all the same.
func (c *committer) close() {
	c.stop(nil)
	c.wg.Wait()
	for len(c.respondQueue) > 0 {
		failSubmissions((<-c.respondQueue).batch, c.failure())
	}
}

// commit writes a batch to the journal. Once it returns nil, the batch is committed, and its effects
// are on their way. One goroutine commits at a time.
func (c *committer) commit(b *engine.Batch) error {
	s := &committedBatch{batch: b, copies: b.Copies()}
	if !b.IsEmpty() {
		b.Offset = c.journal.Next()
		value := b.Marshal(c.buffer[:0])
		s.bytes = min(int64(len(value)), maxUndeliveredBytes)
		if c.capacity.Acquire(c.ctx, s.bytes) != nil {
			return c.failure()
		}
		failpoint.Hit(failpoint.CommitBefore)
		if _, err := c.journal.Append(c.ctx, value); err != nil {
			return err
		}
		failpoint.Hit(failpoint.CommitAfter)
		if cap(value) <= txnplan.MaxRecordBytes {
			c.buffer = value
		}
	}
	s.from = c.journal.Next()
	setTimestamps(b.Changes, b.StateRecords)
	c.mu.Lock()
	c.undelivered++
	c.mu.Unlock()
	s.messages = c.fast.Deliver(c.ctx, b.Messages)
	if len(b.Messages) == 0 && c.unacknowledged.Load() == 0 {
		c.respond(s)
	} else {
		c.unacknowledged.Add(1)
	}
	select {
	case c.respondQueue <- s:
		return nil
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
}

// respondLoop sends the answers that wait for messages: whoever has one may send a request at once, and
// must find it behind them.
func (c *committer) respondLoop() {
	for {
		select {
		case s := <-c.respondQueue:
			if !s.responded {
				if _, err := s.messages.Wait(c.ctx); err != nil {
					failSubmissions(s.batch, err)
					c.fail(err)
					return
				}
				c.respond(s)
				c.unacknowledged.Add(-1)
			}
			select {
			case c.flushQueue <- s:
			case <-c.ctx.Done():
				return
			}
		case <-c.ctx.Done():
			return
		}
	}
}

// respond gives out the answers of a batch. If their edges get all of them directly, the log can wait
// for the next round.
func (c *committer) respond(s *committedBatch) {
	s.responded = true
	setTimestamps(s.batch.Responses)
	complete := completeSubmissions(s.batch)
	c.responses.mu.Lock()
	defer c.responses.mu.Unlock()
	c.responses.unsent = append(c.responses.unsent, s.batch.Responses...)
	if !complete {
		c.sendResponses()
	}
}

// setTimestamps keeps the wait for a round out of timelines, and out of the durations in the history.
func setTimestamps(lists ...[]record.Record) {
	now := time.Now()
	for _, list := range lists {
		for i := range list {
			list[i].Date(now)
		}
	}
}

// sendResponses needs the lock of the queue.
func (c *committer) sendResponses() {
	q := &c.responses
	q.sent, q.unsent = append(q.sent, c.fast.Deliver(c.ctx, q.unsent)), nil
}

// gather returns the batches of the next round: all that are answered until a time, and at least one.
// It returns nil if the committer ends.
func (c *committer) gather(until time.Time) (batches []*committedBatch) {
	var due <-chan time.Time
	var bytes int64
	for expired := false; !expired || len(c.flushQueue) > 0; {
		select {
		case s := <-c.flushQueue:
			batches, bytes = append(batches, s), bytes+s.bytes
			// A checkpoint ends its round: it names the offsets that its own records got.
			if s.batch.Checkpoint || bytes >= flushBytes {
				return batches
			}
			if due == nil {
				due = time.After(time.Until(until))
			}
		case <-due:
			expired = true
		case <-c.ctx.Done():
			return nil
		}
	}
	return batches
}

// flushPause returns how long the next round waits after one that went to a number of partitions.
func flushPause(batches []*committedBatch, partitions int) time.Duration {
	responses := 0
	for _, s := range batches {
		responses += len(s.batch.Replies)
	}
	pause := min(flushInterval+time.Duration(partitions)*flushIntervalPerPartition, maxFlushInterval)
	return min(pause+pause*time.Duration(responses)/time.Duration(len(batches)*busyBatchResponses), checkpointInterval)
}

// flushLoop sends the remaining effects in rounds, and notes what has arrived.
func (c *committer) flushLoop() {
	var next time.Time // of the next round
	for {
		batches := c.gather(next)
		if batches == nil {
			return
		}
		last, err := c.flush(batches)
		if err != nil {
			c.fail(err)
			return
		}
		batches[len(batches)-1].last = last
		for _, s := range batches {
			c.capacity.Release(s.bytes)
		}
		failpoint.Hit(failpoint.CommitSent)
		c.mu.Lock()
		c.undelivered -= len(batches)
		c.delivered = append(c.delivered, batches...)
		c.mu.Unlock()
		c.notify()

		credit := min(max(time.Since(next), 0), maxFlushCredit)
		next = time.Now().Add(flushPause(batches, len(last)) - credit)
	}
}

// flush returns once all effects of some answered batches have arrived, with the last offset in each
// state and storage partition.
func (c *committer) flush(batches []*committedBatch) (map[record.TopicPartition]int64, error) {
	c.responses.mu.Lock()
	c.sendResponses()
	responses := c.responses.sent
	c.responses.sent = nil
	c.responses.mu.Unlock()
	lists := make([][]record.Record, 0, 3*len(batches))
	for _, s := range batches {
		lists = append(lists, s.batch.Changes)
	}
	lists = append(lists[:0], record.AggregateChanges(lists...))
	for _, s := range batches {
		lists = append(lists, s.batch.StateRecords)
	}
	// One topic after the other: a consumer fetches all its partitions again for as long as records trickle in.
	for _, s := range batches {
		lists = append(lists, s.copies)
	}
	rest := c.bulk.Deliver(c.ctx, lists...)
	for _, d := range responses {
		if _, err := d.Wait(c.ctx); err != nil {
			return nil, err
		}
	}
	return rest.Wait(c.ctx)
}

func (c *committer) fail(err error) {
	c.stop(fmt.Errorf("the effects of a committed batch may not have been delivered: %w", err))
	c.notify()
}

func (c *committer) notify() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// take returns the batches that have arrived since it was called last, and how many have not.
func (c *committer) take() (delivered []*committedBatch, left int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delivered, c.delivered = c.delivered, nil
	return delivered, c.undelivered
}

// backlog returns how many batches are on their way.
func (c *committer) backlog() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure() != nil {
		return 0 // the next owner sends them
	}
	return c.undelivered
}

// failure returns why the committer is of no use any more, nil while it is.
func (c *committer) failure() error { return context.Cause(c.ctx) }

// position returns where the next commit goes. It is exact only while no commit is in flight.
func (c *committer) position() engine.JournalPosition {
	return engine.JournalPosition{Writer: c.journal.Writer(), Journal: c.journal.Partition(), From: c.journal.Next()}
}
