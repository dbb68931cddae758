package processor

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestConditionIsReportedAfterItsGracePeriod(t *testing.T) {
	var s stallSet
	tp, start := logrecord.TopicPartition{Topic: "t"}, time.Unix(1000, 0)
	derived := []engine.Condition{{Partition: tp, Kind: health.DatabaseBehind, Grace: stallGrace}}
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
	if got := s.lasting(now); len(got) != 1 || got[0].Cause != "the restore keeps failing: second" || !got[0].since.Equal(start) {
		t.Fatalf("after the derived condition ended: %v, want the latest error with the first start time", got)
	}
	s.clear(tp, health.RestoreFailing)
	s.setDerived(derived, now)
	if got := s.lasting(now); len(got) != 0 {
		t.Fatalf("a condition that returns must start a new grace period: %v", got)
	}
}

func TestOnlyRepeatedCommitFailuresAreReported(t *testing.T) {
	var f commitFailures
	owned, now := []logrecord.TopicPartition{{Topic: "t"}}, time.Unix(1000, 0)
	for i := 1; i <= failedCommitsLimit; i++ {
		f.add(errors.New("rejected"), now)
		now = now.Add(time.Minute) // a slow restore does not reset the count of failed commits
		f.conditions(owned, true, now)
		if got := f.conditions(owned, false, now.Add(time.Second)); (len(got) == 1) != (i == failedCommitsLimit) {
			t.Fatalf("after %d failures: %v", i, got)
		}
	}
	if got := f.conditions(owned, false, now.Add(failedCommitsReset)); len(got) != 0 {
		t.Fatalf("after the worker recovered: %v", got)
	}
}

// A failed checkpoint is retried even if the partition is idle. Otherwise its stale group offset
// would make it look stalled.
func TestFailedCheckpointOfIdlePartitionIsRepeated(t *testing.T) {
	w, _ := newCommittingWorker(t)
	tp := adoptEmpty(w)
	idle, err := w.engine.Ready(true)
	if err != nil {
		t.Fatal(err)
	}
	w.engine.Committed()
	w.engine.Delivered(idle, nil, engine.JournalPosition{})
	for _, failed := range []bool{false, true, false} {
		w.checkpointer.dirty = false
		w.checkpointer.running = &checkpointWrite{
			checkpoints: map[logrecord.TopicPartition]engine.Checkpoint{tp: {}}, failed: failed, done: make(chan struct{}),
		}
		close(w.checkpointer.running.done)
		w.checkpointer.wait(w.engine)
		if repeated := len(w.engine.Delivered(idle, nil, engine.JournalPosition{})) > 0; repeated != failed ||
			w.checkpointer.dirty != failed {
			t.Errorf("write failed: %v; repeated: %v, checkpoint scheduled: %v", failed, repeated, w.checkpointer.dirty)
		}
	}
}

// violatingRouter violates an invariant of the engine when a partition receives a visit to the key "violate".
type violatingRouter struct{ *rig }

func (r violatingRouter) Route(concern, key string) (string, int32, error) {
	topic, partition, err := r.rig.Route(concern, key)
	if key == "violate" {
		invariant.Fail(logrecord.TopicPartition{Topic: topic, Partition: partition}, "on purpose")
	}
	return topic, partition, err
}

func TestViolatedInvariantStopsOnlyItsPartition(t *testing.T) {
	r := newRig(t, 2)
	_, partition, _ := r.Route("list", "violate")
	other := "k"
	for logrecord.PartitionFor([]byte(other), 2) == partition {
		other += "k"
	}
	p, _ := r.startWith(func(c *Config) { c.Router = violatingRouter{r} })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	var violating sync.WaitGroup
	defer violating.Wait()
	defer cancel()
	if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, other)); err != nil {
		t.Fatal(err)
	}
	violating.Go(func() {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, "violate")); err == nil {
			t.Error("the stopped partition has committed a transaction")
		}
	})
	testkit.Until(t, "the stall is reported", func() bool { return len(p.Status().Stalls) > 0 })
	if _, err := txn.Do(ctx, r.client, listStep("Append", other)); err != nil {
		t.Errorf("the other partition: %v", err)
	}
	if got := p.Status().Stalls; len(got) != 1 || got[0].Kind != health.InvariantViolated || got[0].Partition != partition ||
		len(p.ReadsDirectly()) > 1 {
		t.Errorf("stalls %+v, direct reads of %v", got, p.ReadsDirectly())
	}
}
