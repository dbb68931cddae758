package processor

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// checkpointTimeout bounds the wait for checkpoints, which can delay a rebalance. If they arrive late, the
// next owner only has more of the journal to replay.
const checkpointTimeout = 3 * time.Second

// checkpointWrite is a set of checkpoints, by process partition, that is being written.
type checkpointWrite struct {
	checkpoints map[record.TopicPartition]engine.Checkpoint
	// offsets has the acknowledged offsets by state partition. It is set before done is closed.
	offsets map[record.TopicPartition]int64
	// failed is set before done is closed if a checkpoint or a group offset may not have been written.
	failed bool
	done   chan struct{}
}

func (p *Processor) stateOf(tp record.TopicPartition) record.TopicPartition {
	return record.TopicPartition{Topic: p.served[tp.Topic].Topics.State, Partition: tp.Partition}
}

// position returns where the next commit goes. It is exact only while no commit is in flight.
func (c *committer) position() engine.JournalPosition {
	return engine.JournalPosition{Writer: c.journal.Writer(), Journal: c.journal.Partition(), From: c.journal.Next()}
}

// flushCheckpoints starts to write the pending checkpoints, unless a write is in progress.
func (w *worker) flushCheckpoints() {
	if last := w.checkpointWrite; last != nil {
		select {
		case <-last.done:
			w.awaitCheckpoints()
		default:
			return
		}
	}
	if len(w.checkpoints) == 0 {
		return
	}
	write := &checkpointWrite{checkpoints: w.checkpoints, done: make(chan struct{})}
	w.checkpoints, w.checkpointWrite = map[record.TopicPartition]engine.Checkpoint{}, write
	w.wg.Go(func() {
		defer close(write.done)
		write.offsets, write.failed = w.writeCheckpoints(write.checkpoints)
	})
}

// writeCheckpoints appends checkpoints to their state partitions, commits the group offsets of those that
// were acknowledged, and returns their offsets. A failure is harmless: the previous checkpoint stays valid.
func (w *worker) writeCheckpoints(checkpoints map[record.TopicPartition]engine.Checkpoint) (offsets map[record.TopicPartition]int64, failed bool) {
	records := make([]record.Record, 0, len(checkpoints))
	for tp, c := range checkpoints {
		records = append(records, c.Record(w.p.stateOf(tp)))
	}
	ctx, cancel := context.WithTimeout(w.base, checkpointTimeout)
	defer cancel()
	offsets, err := w.bulk.Deliver(ctx, records).Wait(ctx)
	if err != nil && w.base.Err() == nil {
		w.cfg.Logger.Warn("checkpoints could not be written", "error", err)
	}
	positions := map[record.TopicPartition]kafka.Position{}
	for tp, c := range checkpoints {
		if _, ok := offsets[w.p.stateOf(tp)]; ok {
			positions[tp] = groupPosition(c)
		}
	}
	if err := w.group.Commit(positions); err != nil {
		w.cfg.Logger.Debug("group offsets could not be committed", "error", err)
		return offsets, true
	}
	return offsets, len(positions) < len(checkpoints)
}

// awaitCheckpoints waits for the write in progress, so that its group offsets cannot overwrite those
// of the next owner.
func (w *worker) awaitCheckpoints() {
	write := w.checkpointWrite
	if write == nil {
		return
	}
	<-write.done
	for tp, c := range write.checkpoints {
		if offset, ok := write.offsets[w.p.stateOf(tp)]; ok {
			w.engine.CheckpointWritten(tp, c, offset)
		}
		// Without a retry, the group offset of an idle partition would show a backlog that never moves.
		if write.failed {
			w.engine.CheckpointFailed(tp)
			w.dirty = true
		}
	}
	w.checkpointWrite = nil
}
