package processor

import (
	"errors"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

func TestConditionIsReportedAfterItsGracePeriod(t *testing.T) {
	var s stallSet
	tp, start := record.TopicPartition{Topic: "t"}, time.Unix(1000, 0)
	derived := []condition{{tp: tp, reason: stallDatabaseBehind, grace: stallGrace}}
	s.set(restoreCondition(tp, errors.New("first")), start)
	s.setDerived(derived, start)
	if got := s.lasting(start.Add(stallGrace - 1)); len(got) != 0 {
		t.Fatalf("within the grace period: %v", got)
	}
	now := start.Add(stallGrace)
	s.set(restoreCondition(tp, errors.New("second")), now)
	s.setDerived(derived, now)
	if got := s.lasting(now); len(got) != 2 {
		t.Fatalf("after the grace period: %v, want both conditions", got)
	}
	s.setDerived(nil, now)
	if got := s.lasting(now); len(got) != 1 || got[0].cause != "the restore keeps failing: second" || !got[0].since.Equal(start) {
		t.Fatalf("after the derived condition ended: %v, want the latest error with the first start time", got)
	}
	s.clear(tp, stallRestoreFailing)
	s.setDerived(derived, now)
	if got := s.lasting(now); len(got) != 0 {
		t.Fatalf("a condition that returns must start a new grace period: %v", got)
	}
}

func TestOnlyRepeatedCommitFailuresAreReported(t *testing.T) {
	var f commitFailures
	owned, now := []record.TopicPartition{{Topic: "t"}}, time.Unix(1000, 0)
	for i := 1; i <= failedCommitsLimit; i++ {
		f.add(errors.New("rejected"), now)
		now = now.Add(time.Minute) // a slow restore does not end the series
		f.conditions(owned, true, now)
		if got := f.conditions(owned, false, now.Add(time.Second)); (len(got) == 1) != (i == failedCommitsLimit) {
			t.Fatalf("after %d failures: %v", i, got)
		}
	}
	if got := f.conditions(owned, false, now.Add(failedCommitsReset)); len(got) != 0 {
		t.Fatalf("after the worker recovered: %v", got)
	}
}

// A stale group offset would make an idle partition look stalled.
func TestFailedCheckpointOfIdlePartitionIsRepeated(t *testing.T) {
	w := &worker{engine: newTable(t).engines["alpha"].engine}
	p := w.engine.order[0]
	w.p = &Processor{served: w.engine.cfg.served}
	idle := &batch{positions: []batchPart{p.place()}}
	w.engine.checkpoints(idle, journalPosition{})
	for _, failed := range []bool{false, true, false} {
		w.dirty = false
		w.checkpointWrite = &checkpointWrite{checkpoints: map[record.TopicPartition]checkpoint{p.tp: p.checkpoint}, failed: failed, done: make(chan struct{})}
		close(w.checkpointWrite.done)
		w.awaitCheckpoints()
		if repeated := len(w.engine.checkpoints(idle, journalPosition{})) > 0; repeated != failed || w.dirty != failed {
			t.Errorf("write failed: %v; repeated: %v, checkpoint scheduled: %v", failed, repeated, w.dirty)
		}
	}
}

func TestFullIdempotencyMemoryIsACondition(t *testing.T) {
	x := newTable(t)
	e := x.engines["alpha"].engine
	e.cfg.claimBytes = 1
	if got := e.conditions(); len(got) != 0 {
		t.Fatalf("without records: %v", got)
	}
	x.submitAs(request{key: "k", print: "a"}, "alpha/k0 Append")
	x.rest()
	if got := e.conditions(); len(got) != 1 || got[0].reason != stallDatabaseBehind {
		t.Errorf("with a record that the database lacks: %v", got)
	}
}
