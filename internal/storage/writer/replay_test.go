package writer_test

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// second returns the time that is n seconds after the rig's own reports.
func second(n int64) time.Time { return time.Unix(1_700_000_000+n, 0) }

// closeAt is like closeCut, but with the given time in the reports. A zero time omits it.
func (r *rig) closeAt(at time.Time) {
	r.Helper()
	for i := range 2 {
		if i == 1 {
			r.cutNumber = uint64(r.ends[r.cutTopic])
		}
		report := r.progress()
		report.TimeMs = 0
		if !at.IsZero() {
			report.TimeMs = at.UnixMilli()
		}
		r.writeReport(report)
	}
}

func (r *rig) planReplay(target storageapi.Target, until time.Time) (*writer.Replay, error) {
	r.Helper()
	version := &rkcyv1.PlatformVersion{Config: r.published, TopicIds: r.topicIDs}
	return writer.PlanReplay(r.Context(), writer.ReplayConfig{
		Stream: r.cfg, State: &registry.State{Current: version}, From: r.position(target), Until: until,
	})
}

// replay plans and applies a replay, and requires that it leads to the given cut number.
func (r *rig) replay(target storageapi.Target, until time.Time, cutNumber uint64) *writer.Replay {
	r.Helper()
	plan, err := r.planReplay(target, until)
	if err == nil {
		err = plan.Apply(r.Context(), target)
	}
	if err != nil {
		r.Fatal(err)
	}
	if got := r.position(target).CutNumber; got != cutNumber || plan.To.CutNumber != cutNumber {
		r.Fatalf("the target is at cut number %d and the plan at %d, want %d", got, plan.To.CutNumber, cutNumber)
	}
	return plan
}

func (r *rig) wantRefusal(target storageapi.Target, until time.Time, text string) {
	r.Helper()
	if _, err := r.planReplay(target, until); txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), text) {
		r.Errorf("replay until %v: error %v, want a refusal with %q", until, err, text)
	}
}

func boundMemory(r *rig) *memstore.Memory { return memoryAt(r, storageapi.Position{Log: r.log()}) }

func TestReplayStopsBeforeFirstLaterReport(t *testing.T) {
	r := newRig(t, 3)
	r.unreliable = true
	r.random(500)
	r.send(r.thing("a", 1))
	r.closeAt(time.Time{}) // counts, because a report that is early enough follows
	r.send(r.thing("b", 1))
	r.closeAt(second(10))
	want, cutNumber := maps.Clone(r.want), r.cutNumber
	r.send(r.thing("a", 2))
	r.closeAt(time.Time{})
	r.send(r.thing("b", 2))
	r.closeAt(second(11))
	r.send(r.thing("a", 3))
	r.closeAt(second(9)) // from a worker whose clock is slow

	target, all := boundMemory(r), r.want
	r.wantRefusal(target, second(-1), "already past")
	r.wantRefusal(target, second(12), "the log ends before")
	r.replay(target, second(10), cutNumber)
	r.replay(target, second(10), cutNumber) // again, as after an interruption
	r.want = want
	r.check(target)
	r.wantRefusal(target, second(9), "already past")

	if plan := r.replay(target, time.Time{}, r.cutNumber); plan.Damage != nil {
		t.Errorf("the intact log has the damage %v", plan.Damage)
	}
	r.want = all
	r.check(target)
}

// A cut that a takeover has completed has no time of its own.
func TestReplayDatesTargetByEarlierReports(t *testing.T) {
	r := newRig(t, 1)
	r.send(r.thing("a", 1))
	r.closeAt(second(10))
	r.closeAt(time.Time{})
	target, cutNumber := boundMemory(r), r.cutNumber
	r.replay(target, time.Time{}, cutNumber)
	r.closeAt(second(20))
	r.wantRefusal(target, second(5), "already past")
	r.replay(target, second(15), cutNumber)
}

func TestReplaySalvagesCutsBeforeMissingChange(t *testing.T) {
	for name, later := range map[string]bool{"at the end": false, "in the middle": true} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 1)
			r.random(1000)
			want, cutNumber := maps.Clone(r.want), r.cutNumber
			r.commit(r.thing("lost", 1))
			if later {
				r.send(r.thing("later", 1))
			}
			r.closeAt(second(10))
			r.closeAt(second(20))

			target := boundMemory(r)
			r.wantRefusal(target, second(15), "does not have change number 1001")
			if plan := r.replay(target, time.Time{}, cutNumber); plan.Damage == nil {
				t.Error("the plan reports no damage")
			}
			r.want = want
			r.check(target)
		})
	}
}

func TestReplaySalvagesCutsBeforeInvalidChange(t *testing.T) {
	r := newRig(t, 1)
	r.random(500)
	r.closeAt(second(10))
	early := r.cutNumber
	r.send(r.thing("last", 1))
	r.closeAt(second(20))
	want, cutNumber := maps.Clone(r.want), r.cutNumber
	bad := r.numbers(r.commit(r.thing("bad", 1)), len(r.sent[0]))
	bad[0].Value = []byte{0xff}
	r.write(bad...)
	r.send(r.thing("later", 1))
	r.closeAt(second(30))
	r.closeAt(second(40))

	target := boundMemory(r)
	r.wantRefusal(target, second(35), "is not a valid change")
	r.replay(target, second(15), early)
	if plan := r.replay(target, time.Time{}, cutNumber); plan.Damage == nil ||
		!strings.Contains(plan.Damage.Error(), "is not a valid change") {
		t.Errorf("the plan reports the damage %v", plan.Damage)
	}
	r.want = want
	r.check(target)
}

func TestReplayTreatsRecreatedTopicAsDeleted(t *testing.T) {
	r := newRig(t, 1)
	platform := topology.NewNames(r.published).PlatformTopic() // its unchanged ID shows that the log was not copied to another cluster
	_, err := r.admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: platform, Partitions: 1, Replication: 1}})
	if err != nil {
		t.Fatal(err)
	}
	r.topicIDs, err = r.admin.TopicIDs(t.Context(), []string{platform, r.topic, r.cutTopic.Topic})
	if err != nil {
		t.Fatal(err)
	}
	recreate := func(topic string) {
		t.Helper()
		if err := r.admin.DeleteTopics(t.Context(), []string{topic}); err != nil {
			t.Fatal(err)
		}
		if _, err := r.admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 1, Replication: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	r.random(50)
	target := boundMemory(r)
	r.replay(target, time.Time{}, r.cutNumber)
	r.closeAt(second(10)) // a cut that does not need the topic
	cutNumber := r.cutNumber
	r.send(r.thing("lost", 1))
	r.closeAt(second(20))
	recreate(r.topic)
	r.replay(target, second(15), cutNumber)
	if plan := r.replay(target, time.Time{}, cutNumber); plan.Damage == nil ||
		!strings.Contains(plan.Damage.Error(), "deleted and created again") {
		t.Errorf("the plan reports the damage %v", plan.Damage)
	}
	recreate(r.cutTopic.Topic)
	r.wantRefusal(target, time.Time{}, "no part of the log can be replayed")
}

// A replay ends before a cut that has part of a transaction, unless the log has the rest too.
func TestReplayStopsBeforeLostMarker(t *testing.T) {
	r := newRig(t, 2)
	r.send(r.thing("whole", 1))
	r.closeAt(second(1))
	whole := r.cutNumber
	resolve := r.loseMarker()
	if plan := r.replay(boundMemory(r), time.Time{}, whole); plan.Damage == nil ||
		!strings.Contains(plan.Damage.Error(), "lost its marker") {
		t.Errorf("damage %v, want a lost marker", plan.Damage)
	}
	resolve()
	r.closeAt(second(3))
	r.replay(boundMemory(r), second(2), whole)
	if plan := r.replay(boundMemory(r), time.Time{}, r.cutNumber); plan.Damage != nil {
		t.Errorf("damage %v after the lock was resolved", plan.Damage)
	}
}
