package processor

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Limits on committed batches whose effects are not delivered yet.
const (
	// maxUnansweredBatches is the capacity of each queue in which batches wait for their messages. Their callers wait
	// too, so more commits would help nobody.
	maxUnansweredBatches = 1024
	// maxUnflushedBatches is the capacity of the queue for the flush, for which no caller waits. It lets a worker
	// keep committing 3,000 times per second while Kafka replaces a broker that has only a storage or state partition.
	maxUnflushedBatches = 32 << 10
	// maxUndeliveredBytes limits the total size of the journal records.
	maxUndeliveredBytes = 2 * engine.MaxBatchBytes
)

// These constants control how often effects are flushed. A produce request covers one partition and
// costs as much as dozens of records. Under steady load, effects that no caller waits for are
// therefore collected and flushed together. The databases cannot use changes before their cut report, so a flush
// normally ends with a batch that has one. flushInterval is for the case that none comes.
//
// A flush that writes to many partitions costs many requests, so each partition adds flushIntervalPerPartition to the
// following pause, during which reports are ignored. The worker's pace stretches the pause, to at most checkpointInterval.
// It ends early when a checkpoint batch arrives or the collected batches reach the size limit, which is between
// minFlushBytes and maxFlushBytes; see flushLimit. It also ends at fullPartitionBytes for each partition. More would need
// more requests anyway, and only take memory.
//
// An idle worker saves up its unused time as credit, up to maxFlushCredit, and skips pauses until the credit is spent.
const (
	flushInterval             = reportInterval + 20*time.Millisecond
	flushIntervalPerPartition = time.Millisecond
	maxFlushCredit            = time.Second
	minFlushBytes             = 1 << 20
	maxFlushBytes             = 16 << 20
	fullPartitionBytes        = 2 << 20
)

// During a pause, flushLoop sleeps through batches that are smaller than quietBatchBytes, until quietBatches of
// them are queued. Together they stay below minFlushBytes.
const (
	quietBatchBytes = 4 << 10
	quietBatches    = 128
)

// catchUpInterval is the time between an idle committer's checks for other writers' records; see catchUpLoop.
const catchUpInterval = 5 * time.Second

// committer appends batches to one journal and sends their effects; see commitPipeline for the
// stages and invariants. The first failed send stops it permanently. The next owner of its
// partitions, usually the same worker, sends the effects again from the journal.
type committer struct {
	// released passes the memory of delivered batches back to the worker.
	released chan *engine.Effects

	journal *journal.Journal
	// chosenFor is the process partition for which Config.Journal has named the journal's partition.
	chosenFor logrecord.TopicPartition
	// buffer is reused to marshal batches. It belongs to the goroutine that runs commit.
	buffer []byte
	// flushBuffer is reused to aggregate changes, and flushPeak is the size that recent flushes have needed. They belong
	// to flushLoop.
	flushBuffer []byte
	flushPeak   int
	// fast is the producer for records that a caller waits for: journal records, messages and responses. bulk is
	// the producer for flushed effects. Both belong to the worker's member struct.
	fast, bulk *kafka.Producer
	relay      *relay
	// report passes the cut report of a batch to the cut topic. It must not block.
	report func(*rkcyv1.CutReport)
	// edge is Config.Edge.
	edge LocalEdge

	// ctx ends when the committer is closed or fails. Its cause is the failure.
	ctx  context.Context //nolint:containedctx // this context sets the lifetime of all sends
	stop context.CancelCauseFunc
	// wg tracks sendLoop, respondLoop, flushLoop and catchUpLoop.
	wg sync.WaitGroup

	// sendQueue carries the batches that must wait for messages from commit to sendLoop, in journal order.
	sendQueue chan *committedBatch
	// respondQueue carries them on to respondLoop.
	respondQueue chan *committedBatch
	// flushQueue carries every batch to flushLoop once its responses are released, in journal order.
	flushQueue chan *committedBatch
	// queued is signaled when flushQueue has a batch that may end the pause between flushes.
	queued chan struct{}
	// unacknowledged counts the batches that have entered sendQueue, and have not reached flushQueue.
	unacknowledged atomic.Int64
	// caughtUp is set when the journal's position has moved without a commit, and cleared by the worker.
	caughtUp atomic.Bool
	// checkpointBatches counts the checkpoint batches that are committed but not delivered.
	checkpointBatches atomic.Int64

	// capacity enforces maxUndeliveredBytes. The commit method acquires each batch's share, and
	// flushLoop releases it.
	capacity *semaphore.Weighted

	// mu guards the next three fields.
	mu sync.Mutex
	// deliveredTo is the journal offset after the last delivered batch.
	deliveredTo int64
	// undelivered counts the committed batches whose effects are not all acknowledged.
	undelivered int
	// delivered lists the delivered batches that the worker has not taken yet.
	delivered []*committedBatch
	// wake is signaled after a flush or a failure.
	wake chan struct{}
}

// committedBatch is a batch that is in the journal and whose effects are being sent. It belongs to
// one stage of the pipeline at a time.
type committedBatch struct {
	batch *engine.Batch
	// pace is the worker's pace when it closed the batch.
	pace pace
	// from is the journal offset after the batch.
	from int64
	// bytes is the size of the batch's journal record and the responses that it omits, capped at maxUndeliveredBytes. The
	// batch holds that much of the semaphore committer.capacity until it is delivered.
	bytes int64
	// relayed is the direct submission of the batch's messages, or nil.
	relayed *relayCall
	// messages tracks the delivery of the messages that go through the log.
	messages *kafka.Delivery
	// responses tracks the delivery of responses that an edge awaits in the log, or is nil.
	responses *kafka.Delivery
	// copyResponses is set if the flush must write the responses, because they may not have reached their edges.
	copyResponses bool
	// last maps each partition to the offset of the last record that the flush wrote there. It is
	// set only for the final batch of a flush.
	last map[logrecord.TopicPartition]int64
}

func newCommitter(
	ctx context.Context, journal *journal.Journal, fast, bulk *kafka.Producer, relay *relay, report func(*rkcyv1.CutReport),
	edge LocalEdge,
) *committer {
	c := &committer{
		journal: journal, fast: fast, bulk: bulk, relay: relay, report: report, edge: edge, wake: make(chan struct{}, 1),
		capacity:     semaphore.NewWeighted(maxUndeliveredBytes),
		queued:       make(chan struct{}, 1),
		released:     make(chan *engine.Effects, engine.MaxReleased),
		sendQueue:    make(chan *committedBatch, maxUnansweredBatches),
		respondQueue: make(chan *committedBatch, maxUnansweredBatches),
		flushQueue:   make(chan *committedBatch, maxUnflushedBatches),
	}
	c.deliveredTo = journal.Next()
	c.ctx, c.stop = context.WithCancelCause(ctx)
	c.wg.Go(c.sendLoop)
	c.wg.Go(c.respondLoop)
	c.wg.Go(c.flushLoop)
	c.wg.Go(c.catchUpLoop)
	return c
}

// close stops the committer without waiting for undelivered effects. Records that were already
// passed to a producer may still reach the log.
func (c *committer) close() {
	c.stop(nil)
	c.wg.Wait()
	// The submissions of these batches are still open, and their senders would wait until they time out. Those in
	// flushQueue have their responses.
	for _, queue := range []chan *committedBatch{c.sendQueue, c.respondQueue} {
		for len(queue) > 0 {
			failSubmissions((<-queue).batch, c.failure())
		}
	}
}

// commit appends b to the journal and starts to send its effects. If it returns nil, b is
// committed; after an error the outcome is unknown. Calls must not overlap.
func (c *committer) commit(b *engine.Batch, p pace) error {
	s := &committedBatch{batch: b, pace: p}
	if !b.IsEmpty() { // an empty batch still passes through the stages, for its report or its checkpoint
		b.Offset = c.journal.Next()     // lets a takeover recognize a commit that the Kafka client has appended again
		b.Held = c.edge.Hold(b.Replies) // first, because the next owner can name them as soon as the record is in the log
		value := b.Marshal(c.buffer[:0])
		// A share above the semaphore's size could never be acquired.
		s.bytes = min(int64(len(value)+b.OmittedBytes()), maxUndeliveredBytes)
		// While the brokers take effects more slowly than commits, this blocks, and so bounds the memory.
		if err := c.capacity.Acquire(c.ctx, s.bytes); err != nil {
			return c.failure()
		}
		failpoint.Hit(failpoint.CommitBefore)
		if _, err := c.journal.Append(c.ctx, value); err != nil {
			return cmp.Or(c.failure(), err) // a failed send cancels the append, and is the error to report
		}
		failpoint.Hit(failpoint.CommitAfter)
		if cap(value) <= txnlimit.MaxRecordBytes { // one huge batch must not pin its memory
			c.buffer = value
		}
	}
	s.from = c.journal.Next()
	// Other workers get their confirmation at once. If it waited for our own messages, two workers could wait for each other.
	for _, relayed := range b.TakeRelayed() {
		submissionOf(relayed).finish(nil, nil)
	}
	setTimestamps(b.Changes, b.StateRecords, b.Messages)
	c.mu.Lock()
	c.undelivered++
	c.mu.Unlock()
	if b.Checkpoint {
		c.checkpointBatches.Add(1)
	}
	s.relayed = c.relay.start(c.ctx, b.Messages)
	// With no message outstanding, here or in an earlier batch, the responses have nothing to wait for. This saves two
	// goroutine switches.
	if len(b.Messages) == 0 && c.unacknowledged.Load() == 0 {
		return c.respond(s)
	}
	c.unacknowledged.Add(1)
	select {
	case c.sendQueue <- s:
		return nil
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
}

// sendLoop waits for the relay of each batch, and appends the messages that were not committed by their receivers to
// the log. It does so in journal order, because a receiver drops a message that precedes its predecessor in the log.
func (c *committer) sendLoop() {
	for {
		select {
		case s := <-c.sendQueue:
			s.messages = c.fast.Deliver(c.ctx, c.relay.wait(s.relayed, s.batch.Messages))
			select {
			case c.respondQueue <- s:
			case <-c.ctx.Done(): // the batch is in neither queue, so close would miss it
				failSubmissions(s.batch, c.failure())
				return
			}
		case <-c.ctx.Done():
			return
		}
	}
}

// respondLoop releases the responses of each batch once its messages are acknowledged. A client may send its next
// request as soon as it has a response, and that request must be ordered after the messages.
func (c *committer) respondLoop() {
	for {
		select {
		case s := <-c.respondQueue:
			// A message may be missing, so no response may follow it. The takeover sends both again from the journal.
			if _, err := s.messages.Wait(c.ctx); err != nil {
				failSubmissions(s.batch, err)
				c.fail(err)
				return
			}
			if err := c.respond(s); err != nil { // the committer has stopped
				return
			}
			c.unacknowledged.Add(-1) // only now, or commit could release a later batch ahead of this one
		case <-c.ctx.Done():
			return
		}
	}
}

// respond releases the responses and the report of a batch, and passes the batch to flushLoop. Responses that the edge
// of this process has received do not need the log. Those that were returned through the tunnel may have been lost, and
// are written with the flush. Later responses can overtake them, which is harmless: an edge matches them by id.
func (c *committer) respond(s *committedBatch) error {
	b := s.batch
	if b.Report != nil { // like a response, it states that the markers so far are delivered
		c.report(b.Report)
	}
	switch complete, certain := completeSubmissions(b, c.edge.DeliverOwn); {
	case !complete: // some edge has no call waiting here, and reads the response topic
		setTimestamps(b.Responses)
		s.responses = c.fast.Deliver(c.ctx, logrecord.Aggregate(b.Responses))
	case !certain: // they have probably arrived, so their copies need not hurry
		setTimestamps(b.Responses)
		s.copyResponses = true
	}
	// Waking flushLoop costs a goroutine switch, which is wasted on a batch that cannot end its pause.
	quiet := !b.Checkpoint && b.Report == nil && s.bytes < quietBatchBytes
	select {
	case c.flushQueue <- s:
	case <-c.ctx.Done():
		return c.failure()
	}
	if !quiet || len(c.flushQueue) >= quietBatches {
		supervise.Signal(c.queued)
	}
	return nil
}

// setTimestamps stamps records with the current time. Otherwise they would be stamped when flushed,
// and the wait for the flush would distort the times of changes.
func setTimestamps(lists ...[]logrecord.Record) {
	now := time.Now()
	for _, list := range lists {
		for i := range list {
			list[i].Date(now)
		}
	}
}

// gather returns the batches of the next flush. It waits for the first batch, and then collects
// more until the given time, until a report within the last flushInterval before that time, or until they have enough
// bytes. It then adds those that are waiting, up to limit bytes. It returns nil if the committer has stopped.
func (c *committer) gather(until time.Time, enough, limit int64) (batches []*committedBatch) {
	due := time.NewTimer(time.Until(until))
	defer due.Stop()
	var bytes int64
	for expired := false; ; {
		// Receive only what does not need a wait, so that commits do not wake this goroutine one by one.
		for len(batches) == 0 || len(c.flushQueue) > 0 {
			select {
			case s := <-c.flushQueue:
				batches, bytes = append(batches, s), bytes+s.bytes
				// A checkpoint batch must be the last of its flush, because its checkpoints use the
				// offsets that the flush returns.
				if s.batch.Checkpoint || bytes >= limit {
					return batches
				}
				// The databases can use the changes once they have the report, so it ends the pause, unless that was
				// extended.
				reported := s.batch.Report != nil && time.Until(until) < flushInterval
				expired = expired || reported || bytes >= enough
			case <-c.ctx.Done():
				return nil
			}
		}
		if expired {
			return batches
		}
		select {
		case <-c.queued:
		case <-due.C:
			expired = true
		case <-c.ctx.Done():
			return nil
		}
	}
}

// flushPause returns the pause after a flush that wrote to the given number of partitions.
func flushPause(p pace, partitions int) time.Duration {
	if partitions == 0 { // a flush without requests has cost nothing
		return 0
	}
	return min(p.stretch(flushInterval+time.Duration(partitions)*flushIntervalPerPartition), checkpointInterval)
}

// flushLimit returns the size limit for the flush that follows one of the given size and duration. The
// brokers must acknowledge all records of a flush within sendTimeout, so flushLimit aims for an eighth
// of that time at the observed throughput, which leaves room for a leader election. A short flush mostly
// measures latency, so it does not lower the old limit.
func flushLimit(old, bytes int64, took time.Duration) int64 {
	limit := float64(bytes) * float64(sendTimeout/8) / float64(max(took, 1))
	if took < checkpointInterval {
		limit = max(limit, float64(old))
	}
	return int64(min(max(limit, minFlushBytes), maxFlushBytes))
}

// flushLoop flushes the remaining effects of batches, and reports the delivered batches to the
// worker.
func (c *committer) flushLoop() {
	var next time.Time // when the next flush is due
	enough, limit := int64(maxFlushBytes), int64(maxFlushBytes)
	for {
		batches := c.gather(next, enough, limit)
		if batches == nil {
			return
		}
		began := time.Now()
		last, err := c.flush(batches)
		if err != nil {
			c.fail(err)
			return
		}
		batches[len(batches)-1].last = last // a checkpoint batch is always the last of its flush
		pause := flushPause(batches[len(batches)-1].pace, len(last))
		enough = int64(max(len(last), 1)) * fullPartitionBytes
		var bytes int64
		for _, s := range batches {
			bytes += s.bytes
			if s.batch.Held != (txnstate.Held{}) {
				c.edge.Forget(s.batch.Held)
			}
			select {
			case c.released <- s.batch.Release(): // the brokers have acknowledged its records, and its submissions are finished
			default: // the worker has enough spare memory
			}
		}
		c.capacity.Release(bytes)
		limit = flushLimit(limit, bytes, time.Since(began))
		failpoint.Hit(failpoint.CommitSent)
		if batches[len(batches)-1].batch.Checkpoint {
			c.checkpointBatches.Add(-1)
		}
		c.mu.Lock()
		c.undelivered -= len(batches)
		c.deliveredTo = batches[len(batches)-1].from
		c.delivered = append(c.delivered, batches...)
		c.mu.Unlock()
		supervise.Signal(c.wake)

		// A flush that began late had nothing to send in the meantime. That time shortens the next pause.
		credit := min(max(began.Sub(next), 0), maxFlushCredit)
		next = began.Add(pause - credit)
	}
}

// flush sends the remaining effects of batches and waits until they and all released responses are
// acknowledged. It returns the last offset that it has written to each partition.
func (c *committer) flush(batches []*committedBatch) (map[logrecord.TopicPartition]int64, error) {
	changes := make([][]logrecord.Record, 0, len(batches))
	var copies []logrecord.Record
	size := 0 // exceeds that of the aggregated changes
	for _, s := range batches {
		changes, size = append(changes, s.batch.Changes), size+int(s.bytes)
		if s.copyResponses {
			copies = append(copies, logrecord.Aggregate(s.batch.Responses)...)
		}
	}
	// A burst must not pin its memory, but even under load a checkpoint cuts some flushes short.
	c.flushPeak = max(size, c.flushPeak/2)
	tooLarge := cap(c.flushBuffer) > max(16*c.flushPeak, minFlushBytes)
	if cap(c.flushBuffer) < size || tooLarge {
		c.flushBuffer = make([]byte, 0, size+size/2)
	}
	// Send the records grouped by partition, so that each gets one burst. A consumer refetches
	// all its partitions for as long as records keep trickling in.
	last, err := c.bulk.Deliver(c.ctx, logrecord.AggregateChangesIn(c.flushBuffer, changes...), copies).Wait(c.ctx)
	if err != nil {
		return nil, err
	}
	// Only the last batch can have state records. They follow the changes, so that a reader who no longer finds a
	// transaction in the state topics finds its outcome record.
	if state := batches[len(batches)-1].batch.StateRecords; len(state) > 0 {
		more, err := c.bulk.Deliver(c.ctx, state).Wait(c.ctx)
		if err != nil {
			return nil, err
		}
		maps.Copy(more, last)
		last = more
	}
	// After the next checkpoint nobody would send these responses again, so the batch is not delivered without them.
	for _, s := range batches {
		if s.responses == nil {
			continue
		}
		if _, err := s.responses.Wait(c.ctx); err != nil {
			return nil, err
		}
	}
	return last, nil
}

// catchUpLoop moves the position of an idle journal past the records of other writers in its partition. The
// worker's checkpoints follow, so that maintenance can delete those records.
func (c *committer) catchUpLoop() {
	tick := time.NewTicker(catchUpInterval)
	defer tick.Stop()
	for last := c.journal.Next(); ; last = c.journal.Next() {
		select {
		case <-tick.C:
		case <-c.ctx.Done():
			return
		}
		if c.journal.Next() != last { // a journal that commits moves past other writers' records by itself
			continue
		}
		// An error needs no action. If the writer has been sealed, its next append fails.
		if moved, _ := c.journal.CatchUp(c.ctx); moved {
			c.caughtUp.Store(true)
		}
	}
}

// fail stops the committer and wakes the worker.
func (c *committer) fail(err error) {
	c.stop(fmt.Errorf("the effects of a committed batch may not have been delivered: %w", err))
	supervise.Signal(c.wake)
}

// take returns the batches delivered since the last call, and the number still undelivered.
func (c *committer) take() (delivered []*committedBatch, left int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delivered, c.delivered = c.delivered, nil
	return delivered, c.undelivered
}

// backlog returns the number of undelivered batches, or 0 if the committer has stopped.
func (c *committer) backlog() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure() != nil {
		return 0 // the next owner resends the effects of the undelivered batches
	}
	return c.undelivered
}

// failure returns the reason why the committer has stopped, or nil if it is running.
func (c *committer) failure() error { return context.Cause(c.ctx) }

// position returns the journal position for a claim. Like that of any checkpoint, it precedes all undelivered batches,
// even those of other partitions. A takeover that skipped one would resend later messages after a gap, which their
// receivers drop, and then the responses that must follow those messages.
func (c *committer) position() engine.JournalPosition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return engine.JournalPosition{Writer: c.journal.Writer(), Journal: c.journal.Partition(), From: c.deliveredTo}
}
