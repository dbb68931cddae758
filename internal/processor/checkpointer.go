package processor

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// The time between the periodic checkpoints of a worker determines how much of the journal the next owner has to replay
// after a crash. Each partition's checkpoint costs one or two requests, so the time is checkpointSpacing for each
// checkpoint of the previous write, but between checkpointInterval, which the pace stretches, and maxCheckpointInterval.
const (
	checkpointInterval    = 500 * time.Millisecond
	checkpointSpacing     = 50 * time.Millisecond
	maxCheckpointInterval = 2 * time.Second
)

// checkpointTimeout bounds the wait for a checkpoint write, which can delay a rebalance. A timeout
// is harmless: the next owner merely replays more of the journal.
const checkpointTimeout = 3 * time.Second

// offsetRenewal is the time after which a worker commits the group offset of an idle partition again. The group
// does not subscribe to the process topics, so the brokers expire each offset a week after its last commit.
const offsetRenewal = time.Hour

// checkpointer decides when a worker takes checkpoints, and writes them to the state topics in the
// background. Its fields belong to the worker goroutine.
type checkpointer struct {
	member *member

	// lastBatch is when the last checkpoint batch was started.
	lastBatch time.Time
	// written is the number of checkpoints in the last write.
	written int
	// dirty is set if a checkpoint is needed: the engine has advanced since the last one, or its
	// write has failed.
	dirty bool
	// pending maps process partitions to the checkpoints that are queued for the next write.
	pending map[logrecord.TopicPartition]engine.Checkpoint
	// running is the write in progress, or nil.
	running *checkpointWrite
	// lastRenewal is when the group offsets of all partitions were last requested to be committed.
	lastRenewal time.Time
	// lastSaveFailure is when the save method last failed.
	lastSaveFailure time.Time
	// recording is set while the worker holds Processor.attempts.
	recording bool
}

// checkpointWrite is a set of checkpoints, by process partition, that is being written.
type checkpointWrite struct {
	checkpoints map[logrecord.TopicPartition]engine.Checkpoint
	// offsets maps state partitions to the offsets of their acknowledged checkpoints. It is valid
	// once the done channel is closed.
	offsets map[logrecord.TopicPartition]int64
	// failed is true if a checkpoint or a group offset may not have been written. It is valid once
	// the done channel is closed.
	failed bool
	done   chan struct{}
}

// stateOf returns the state partition that belongs to a process partition.
func (p *Processor) stateOf(tp logrecord.TopicPartition) logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: p.served[tp.Topic].Topics.State, Partition: tp.Partition}
}

// renewOffsets makes the worker commit the group offsets of all its partitions, once per offsetRenewal.
func (w *worker) renewOffsets() {
	cp := w.checkpointer
	if cp.lastRenewal.IsZero() { // the takeovers have just committed them
		cp.lastRenewal = w.cfg.Now()
	}
	if w.cfg.Now().Sub(cp.lastRenewal) < offsetRenewal {
		return
	}
	cp.lastRenewal = w.cfg.Now()
	for _, tp := range w.member.ownedPartitions() {
		if w.mayStart(tp) {
			w.engine.CheckpointFailed(tp) // nothing has failed, but this is what forces a checkpoint of an idle partition
			cp.dirty = true
		} else {
			// A paused or stopped partition is not in the engine, and gets no checkpoints.
			w.restore(tp) // a takeover commits the offset
		}
	}
}

// storageOf returns the storage partition that belongs to a process partition.
func (p *Processor) storageOf(tp logrecord.TopicPartition) logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: p.served[tp.Topic].Topics.Storage, Partition: tp.Partition}
}

// due reports whether the interval has passed since the last checkpoint batch, and c has
// delivered that batch. A flush ends at a checkpoint batch, so without the second condition, flushes
// that take longer than the interval would never catch up. It returns false if c is nil.
func (cp *checkpointer) due(c *committer, p pace) bool {
	interval := min(max(time.Duration(cp.written)*checkpointSpacing, p.stretch(checkpointInterval)), maxCheckpointInterval)
	return c != nil && c.checkpointBatches.Load() == 0 && time.Since(cp.lastBatch) >= interval
}

// begin reports whether the batch that is about to be closed becomes a checkpoint batch. It does if
// the caller wants a checkpoint and there is progress to record. The changed argument is true if
// the batch itself has made progress, or the engine asks for a checkpoint.
func (cp *checkpointer) begin(wanted, changed bool) bool {
	cp.dirty = cp.dirty || changed
	return wanted && cp.dirty
}

// started records that a batch has entered the commit pipeline.
func (cp *checkpointer) started(checkpoint bool) {
	cp.dirty = !checkpoint // an ordinary batch leaves progress that no checkpoint covers yet
	if checkpoint {
		cp.lastBatch = time.Now()
	}
}

// startWrite starts to write the pending checkpoints, unless a write is in progress.
func (cp *checkpointer) startWrite(e *engine.Engine) {
	// One write at a time, so that an older group offset cannot overwrite a newer one. Meanwhile newer checkpoints
	// replace the pending ones.
	if last := cp.running; last != nil {
		select {
		case <-last.done:
			cp.wait(e)
		default:
			return
		}
	}
	if len(cp.pending) == 0 {
		return
	}
	write := &checkpointWrite{checkpoints: cp.pending, done: make(chan struct{})}
	cp.written = len(cp.pending)
	cp.pending, cp.running = map[logrecord.TopicPartition]engine.Checkpoint{}, write
	cp.member.wg.Go(func() {
		defer close(write.done)
		write.offsets, write.failed = cp.write(write.checkpoints)
	})
}

// write appends checkpoints to their state partitions, commits a group offset for each acknowledged
// checkpoint, and returns their offsets. It may run on any goroutine. A failure is harmless, because
// the previous checkpoint stays valid.
func (cp *checkpointer) write(
	checkpoints map[logrecord.TopicPartition]engine.Checkpoint,
) (offsets map[logrecord.TopicPartition]int64, failed bool) {
	records := make([]logrecord.Record, 0, len(checkpoints))
	for tp, c := range checkpoints {
		records = append(records, c.Record(cp.member.p.stateOf(tp)))
	}
	ctx, cancel := context.WithTimeout(cp.member.base, checkpointTimeout)
	defer cancel()
	offsets, err := cp.member.bulk.Deliver(ctx, records).Wait(ctx)
	if err != nil && cp.member.base.Err() == nil { // a worker that is stopping has cancelled the write itself
		cp.member.cfg.Logger.Warn("cannot write checkpoints; retrying. "+
			"No commit is lost, but a takeover would replay more of the journal", "error", err)
	}
	positions := map[logrecord.TopicPartition]kafka.Position{}
	for tp, c := range checkpoints {
		// Retention follows the group offset. If it were ahead of the checkpoint, input could be deleted that the next
		// owner needs.
		if _, ok := offsets[cp.member.p.stateOf(tp)]; ok {
			positions[tp] = groupPosition(c)
		}
	}
	if err := cp.member.group.Commit(positions); err != nil {
		cp.member.cfg.Logger.Debug("cannot commit group offsets", "error", err)
		return offsets, true
	}
	return offsets, len(positions) < len(checkpoints)
}

// wait waits for the write in progress and reports its outcome to e. A worker must call it before
// it releases a partition, so that a late write cannot overwrite the next owner's group offsets.
func (cp *checkpointer) wait(e *engine.Engine) {
	write := cp.running
	if write == nil {
		return
	}
	<-write.done
	for tp, c := range write.checkpoints {
		if offset, ok := write.offsets[cp.member.p.stateOf(tp)]; ok {
			e.CheckpointWritten(tp, c, offset)
		}
		// Retry the failed checkpoint. Otherwise an idle partition's group offset would never
		// advance, and it would appear to lag forever.
		if write.failed {
			e.CheckpointFailed(tp)
			cp.dirty = true
		}
	}
	cp.running = nil
}

// save synchronously writes a checkpoint, and returns its offset. After repeated crashes, the engine uses such
// checkpoints to record that it is about to run a handler, so that the next crash can be attributed to one
// visit. After a failure, save skips all writes for the duration of sendTimeout. Handlers then run without
// their attempts being recorded, instead of each waiting for a timeout.
func (cp *checkpointer) save(tp logrecord.TopicPartition, c engine.Checkpoint) (offset int64, ok bool) {
	if time.Since(cp.lastSaveFailure) < sendTimeout {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(cp.member.base, checkpointTimeout)
	defer cancel()
	state := cp.member.p.stateOf(tp)
	// The engine is halted meanwhile, so the record must not queue behind a flush.
	offsets, err := cp.member.fast.Deliver(ctx, []logrecord.Record{c.Record(state)}).Wait(ctx)
	if err != nil {
		cp.lastSaveFailure = time.Now()
		cp.member.cfg.Logger.Warn("cannot record a handler attempt in a checkpoint", "topic", tp.Topic,
			"partition", tp.Partition, "error", err)
		return 0, false
	}
	return offsets[state], true
}

// truncate deletes, in the background, the state records that a snapshot has replaced. The argument
// maps each state partition to the first offset to keep.
func (cp *checkpointer) truncate(before map[logrecord.TopicPartition]int64) {
	maps.DeleteFunc(before, func(_ logrecord.TopicPartition, offset int64) bool { return offset <= 0 })
	if len(before) == 0 {
		return
	}
	cp.member.wg.Go(func() {
		ctx, cancel := context.WithTimeout(cp.member.base, 30*time.Second)
		defer cancel()
		// After an error, the next snapshot tries again with a later offset. ErrDeleteDenied is not logged here,
		// because the platform's maintenance task reports it.
		err := cp.member.admin.DeleteRecordsBefore(ctx, before)
		if err != nil && !errors.Is(err, kafka.ErrDeleteDenied) && cp.member.base.Err() == nil {
			cp.member.cfg.Logger.Warn("cannot delete obsolete state records", "error", err)
		}
	})
}
