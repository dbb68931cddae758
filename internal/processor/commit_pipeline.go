package processor

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
)

// commitPipeline makes the batches of a worker durable and then sends their effects.
//
// A batch passes through five stages, and different batches can be in different stages at once:
//
//  1. Build (worker goroutine). The engine adds the effects of its input to the open batch. When no
//     commit is in flight, worker.startCommit closes that batch and passes it to start.
//  2. Commit (a background goroutine; committer.commit). The batch is appended to the journal as one
//     record. A successful append is the commit point. The batch's messages are then relayed, and the
//     worker learns the result, publishes the changes to direct reads and starts external calls.
//  3. Respond (committer.sendLoop and respondLoop). Messages that their receivers have not committed are
//     appended to the log. Once the brokers have acknowledged those, the responses and the cut report
//     are released. If no message is outstanding, stage 2 does this, and passes the batch straight to stage 4.
//  4. Flush (committer.flushLoop). Changes and state records have no waiting
//     caller, so those of several batches are sent together. When the brokers have acknowledged all
//     effects of a batch, it is delivered.
//  5. Checkpoint (worker goroutine). worker.takeDelivered reports delivered batches to the engine
//     and passes the resulting checkpoints to the checkpointer.
//
// The pipeline maintains these invariants:
//
//   - At most one commit is in flight, and batches pass every stage in journal order. The next batch
//     grows in the meantime, so batches get larger under load without a timer.
//   - No effect of a batch leaves the worker before its commit point.
//   - A response is released only after the messages of its batch and of all earlier batches are in
//     the log, or committed by their receivers. A request that the client sends next is therefore
//     ordered after those messages.
//   - A checkpoint covers only delivered batches. All later commits are still in the journal, from
//     which the next owner sends their effects again. Receivers drop duplicates by sequence number.
//     The edge of this process holds its own responses until then, so the journal only names them.
//   - A failed write is never repeated. After a failed append the outcome is unknown, and after a
//     failed send the log may have a gap. In both cases the worker discards the committer and the
//     engine, and takes its partitions over from the log, as it would after another worker's crash.
//   - The worker starts a periodic checkpoint batch only after the previous one is delivered. Flushes
//     therefore grow when the brokers are slow, up to the size that flushLimit allows.
//   - Undelivered batches are bounded by the capacities of the queues and by maxUndeliveredBytes. At any
//     limit stage 2 blocks, the open batch fills up, and the worker stops taking input.
//
// The pipeline lasts as long as its worker. Stages 2 to 4 are implemented by a committer, which lasts
// from the acquisition of a journal until its release.
type commitPipeline struct {
	member   *member
	recorder *stepRecorder
	reporter *cutReporter
	relay    *relay
	commits  goroutines

	// committer is nil while the worker has no journal. Any goroutine may load it. Restore goroutines
	// and the worker goroutine set it; only the worker goroutine clears it.
	committer atomic.Pointer[committer]
	// mu is held while committer is set or cleared.
	mu sync.Mutex

	// The remaining fields belong to the worker goroutine.

	// inFlight receives the result of the commit in flight. It is nil if there is none.
	inFlight chan commitResult
	// ownWriters is the set of writer ids that this worker has used and released, and that
	// checkpoints may still name. Taking a partition over from one of these writers does not count
	// as a crash.
	ownWriters map[uint64]bool
}

// commitResult is the outcome of a commit.
type commitResult struct {
	records int // number of input records in the batch
	err     error
}

// start commits b with c in the background. No other commit may be in flight. The result arrives on
// pl.inFlight.
func (pl *commitPipeline) start(c *committer, b *engine.Batch, p pace) {
	done := make(chan commitResult, 1)
	r := commitResult{records: b.Inputs}
	pl.inFlight = done
	steps, began := pl.recorder.take(), time.Now()
	pl.member.wg.Add(1)
	pl.commits.run(pl.member.base, func() {
		defer pl.member.wg.Done()
		r.err = c.commit(b, p)
		if r.err != nil { // their senders fall back to the log, where sequence numbers prevent a second run
			failSubmissions(b, r.err)
		}
		ended := time.Now()
		done <- r // before the telemetry, which the next commit need not wait for
		pl.recorder.finish(steps, began, ended, r.err)
	})
}

// acquire acquires a journal unless the worker already has one. It chooses the journal by the
// partition that was assigned to the worker earliest, preferring partitions of the current
// generation. It is safe for concurrent use.
func (pl *commitPipeline) acquire(ctx context.Context) error {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	if pl.committer.Load() != nil { // the restore of another partition was first
		return nil
	}
	owned := pl.member.ownedPartitions()
	if len(owned) == 0 {
		return errors.New("cannot acquire a journal: the worker owns no partitions")
	}
	first := owned[0]
	// Retired partitions go away with their topics, and the worker's journal should not depend on one of them.
	isCurrent := func(tp logrecord.TopicPartition) bool { return pl.member.p.served[tp.Topic].Retired == nil }
	if i := slices.IndexFunc(owned, isCurrent); i >= 0 {
		first = owned[i]
	}
	// A worker that was frozen would append to the partition that its successor uses, and make it read a gap.
	if err := pl.member.confirmMembership(); err != nil {
		return err
	}
	journal, err := journal.Acquire(ctx, pl.member.cfg.Stream, pl.member.fast, pl.member.p.journalOf(first))
	if err != nil {
		return err
	}
	m := pl.member
	c := newCommitter(m.base, journal, m.fast, m.bulk, pl.relay, pl.reporter.enqueue, m.cfg.Edge)
	c.chosenFor = first
	pl.committer.Store(c)
	return nil
}

// release closes the committer, if there is one, without waiting for undelivered effects.
func (pl *commitPipeline) release() {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	if c := pl.committer.Swap(nil); c != nil {
		pl.ownWriters[c.journal.Writer()] = true
		c.close()
	}
}

// journalOf returns the partition of the journal topic that the owner of a process partition may use.
func (p *Processor) journalOf(tp logrecord.TopicPartition) logrecord.TopicPartition {
	return p.cfg.Journal(p.served[tp.Topic].Name(), tp.Partition)
}
