package processor

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// newRestoringWorker returns a worker that has a journal and can start restores. Its background work is
// already canceled, so every restore and every attempt to acquire a journal fails.
func newRestoringWorker(t *testing.T) *worker {
	t.Helper()
	w, _ := newCommittingWorker(t)
	admin, err := kafka.NewAdmin(w.cfg.Stream)
	if err != nil {
		t.Fatal(err)
	}
	base, cancel := context.WithCancel(t.Context())
	cancel()
	w.member.admin, w.member.base = admin, base
	t.Cleanup(func() { w.member.wg.Wait(); admin.Close() })
	return w
}

// A restore acquires the journal before it has finished reading. If the worker loses that journal, the
// restore must start again; otherwise its result could wait forever for a committer.
func TestFailedJournalAcquisitionRestartsAllRestores(t *testing.T) {
	w := newRestoringWorker(t)
	topic := w.cfg.Concerns[0].Topics.Process
	restored, reading := logrecord.TopicPartition{Topic: topic}, logrecord.TopicPartition{Topic: topic, Partition: 1}
	w.member.add([]logrecord.TopicPartition{restored, reading})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan *engine.WarmCopy)
	close(ended)
	w.restorer.running[reading] = runningRestore{cancel, ended}
	w.restorer.results <- restoredPartition{
		ctx: t.Context(), partition: restored, restorer: engine.NewRestorer(restored, w.p.served[topic]),
	}
	w.adopt()
	if w.pipeline.committer.Load() != nil {
		t.Fatal("the worker has acquired a journal")
	}
	if ctx.Err() == nil || len(w.restorer.running) != 2 {
		t.Errorf("earlier restore canceled: %v, restores: %d; want true and 2", ctx.Err() != nil, len(w.restorer.running))
	}
}

// The engine reports a violation only with its next batch, when the partition may already be revoked.
func TestViolationAfterRevocationDoesNotStopNextAssignment(t *testing.T) {
	w := newRestoringWorker(t)
	tp := logrecord.TopicPartition{Topic: w.cfg.Concerns[0].Topics.Process}
	w.stopPartition(invariant.Catch(func() { invariant.Fail(tp, "on purpose") }))
	if len(w.stalls.current) > 0 {
		t.Errorf("stalls of a partition that the worker does not own: %v", w.stalls.current)
	}
	w.onAssigned([]logrecord.TopicPartition{tp})
	if _, restoring := w.restorer.running[tp]; !restoring {
		t.Error("the partition is not restored")
	}
}
