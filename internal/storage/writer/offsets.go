package writer

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// stage queues applied offsets, and the position in the cut topic, for the next offset commit.
func (w *Writer) stage(applied map[storageapi.Partition]storageapi.AppliedOffset) {
	s := w.session
	for p, at := range applied {
		w.uncommitted[s.topicPartition(p)] = kafka.AppliedPosition(logrecord.AppliedOffset(at), s.position.CutNumber)
	}
	at := kafka.AppliedPosition(logrecord.AppliedOffset{Next: s.nextReport}, s.position.CutNumber)
	if t, ok := w.cfg.Target.(ReplicatedTarget); ok {
		at.Metadata += timelineMark + t.Timeline()
	}
	w.uncommitted[w.cutTopic] = at
}

// stageAll queues the applied offsets of all existing partitions. That repairs offsets that were
// reset, and keeps the brokers from expiring them, which they do for topics that the group has not
// subscribed to. Offsets of 0 are included, because the database may have been replaced by an empty
// one.
func (w *Writer) stageAll(ctx context.Context) error {
	topics, err := w.admin.Topics(ctx)
	if err != nil {
		return err
	}
	s := w.session
	all := map[storageapi.Partition]storageapi.AppliedOffset{}
	add := func(concern string, generation uint32, partitions int32) {
		for i := range partitions {
			p := storageapi.Partition{Concern: concern, Generation: generation, Partition: i}
			if _, exists := topics[s.topicPartition(p).Topic]; exists { // a commit that names a deleted topic would fail
				all[p] = s.position.Applied[p]
			}
		}
	}
	for _, c := range topology.WithDeleted(w.cfg.Published()) {
		add(c.GetName(), c.GetGeneration(), c.GetPartitions())
		for _, r := range c.GetRetired() {
			add(c.GetName(), r.GetGeneration(), r.GetPartitions())
		}
	}
	clear(w.uncommitted) // it may name such a topic
	w.stage(all)
	return nil
}

// commit commits the queued offsets to the consumer group.
func (w *Writer) commit() {
	if len(w.uncommitted) == 0 || !w.commitRetry.due() {
		return
	}
	if err := w.group.Commit(w.uncommitted); err != nil {
		w.commitRetry.fail(w.cfg.RetryMax, err)
		w.cfg.Logger.Debug("cannot commit the group offsets", "error", err)
		// The commit may have failed because a topic was deleted. Make the periodic check due, so that stageAll
		// rebuilds the queue from the topics that still exist.
		w.nextCheck = time.Time{}
		return
	}
	w.commitRetry = backoff{}
	clear(w.uncommitted)
}
