package engine

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// snapshots counts the snapshots in the state topic of a Concern.
func (k *relationRig) snapshots(concern string) (n int) {
	for _, r := range k.log[tpOfTopic("state."+concern)] {
		if string(r.Key) == statelog.KeySnapshot {
			n++
		}
	}
	return n
}

func TestIdlePartitionsTakeSnapshots(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.run(0, create("parent", "p", "anna", ""))
		for want := range 3 {
			k.now = k.now.Add(SnapshotInterval - time.Second)
			k.rest()
			for _, c := range relationConcerns {
				if got := k.snapshots(c); got != want || k.engines[c].CheckpointDue() {
					k.t.Fatalf("%s has %d snapshots, want %d and no checkpoint due", c, got, want)
				}
			}
			k.now = k.now.Add(time.Second)
			e := k.engines["parent"]
			e.begin(k.now, nil)
			if !e.CheckpointDue() {
				k.t.Fatal("no checkpoint is due after the interval")
			}
			k.rest()
		}
	})
}

func TestTakeoverDoesNotPostponeSnapshot(t *testing.T) {
	k := newRelationRig(t, false)
	first := Checkpoint{Epoch: 1}.Record(tpOfTopic("state.parent"))
	first.Time = k.now
	k.append(first)
	k.now = k.now.Add(SnapshotInterval - time.Second)
	k.takeOver("parent")
	k.rest()
	k.now = k.now.Add(time.Second)
	k.rest()
	if k.snapshots("parent") != 1 {
		t.Errorf("%d snapshots, want 1", k.snapshots("parent"))
	}
}

// An idle partition's checkpoint moves to the end of the journal even if no further batch follows.
func TestIdleCheckpointReleasesJournal(t *testing.T) {
	k := newRelationRig(t, false)
	e := k.engines["parent"]
	checkpoint := func(from int64) map[logrecord.TopicPartition]Checkpoint {
		b, err := e.Ready(true)
		k.must(err)
		e.Committed()
		return e.Delivered(b, nil, JournalPosition{Writer: 1, From: from})
	}
	e.begin(k.now, nil)
	checkpoint(1)
	if got := checkpoint(2); len(got) != 0 || e.CheckpointDue() {
		t.Fatalf("checkpoints %v, due %v; want them postponed", got, e.CheckpointDue())
	}
	e.begin(k.now.Add(idleCheckpointMs*time.Millisecond), nil)
	if !e.CheckpointDue() {
		t.Fatal("the postponed checkpoint is not due")
	}
	if got := checkpoint(2)[tpOfTopic("process.parent")]; got.From != 2 {
		t.Errorf("the checkpoint needs the journal from %d, want 2", got.From)
	}
	e.begin(k.now.Add(time.Hour), nil)
	if e.CheckpointDue() {
		t.Error("a checkpoint is still due")
	}
	// While the journal grows quickly, the checkpoint keeps up with it, so that a takeover has little to replay.
	checkpoint(3)
	if got := checkpoint(3 + idleCheckpointCommits)[tpOfTopic("process.parent")]; got.From != 3+idleCheckpointCommits {
		t.Errorf("the checkpoint needs the journal from %d, want %d", got.From, 3+idleCheckpointCommits)
	}
}
