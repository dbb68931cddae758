package admin

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A primary that was restored to a state before a repartitioning lacks changes that only the retired topic has.
func TestAppliedOffsetDoesNotHideRetiredChanges(t *testing.T) {
	log := kafkatest.Config(t)
	router := topology.NewRouter(&rkcyv1.PlatformConfig{
		Name: kafkatest.Name(t, "feed"), Environment: "test", Concerns: []*rkcyv1.ConcernConfig{{
			Name: "c", Generation: 2, Partitions: 1, Retired: []*rkcyv1.RetiredGeneration{{Generation: 1, Partitions: 2, CutNumber: 7}},
		}},
	})
	tp := record.TopicPartition{Topic: router.Names().StorageTopic("c")}
	brokers, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer brokers.Close()
	if _, err := brokers.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: tp.Topic, Partitions: 1, Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	group, err := kafka.NewGroup(log, kafka.GroupConfig{Group: router.Names().TargetGroup("main"), Topics: []string{tp.Topic}}, deaf{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = group.Close() }()
	s := New(Config{Log: log, Router: router, Databases: []Database{{Target: "main", Primary: true}}})
	for cutNumber, want := range map[uint64]int64{6: kafka.OffsetBeginning, 7: 0} {
		at := map[record.TopicPartition]kafka.Position{tp: kafka.AppliedPosition(record.AppliedOffset{}, cutNumber)}
		for deadline := time.Now().Add(time.Minute); group.Commit(at) != nil && time.Now().Before(deadline); {
			_, _ = group.Poll(t.Context(), 1, 10*time.Millisecond) // it has yet to join
		}
		if got, err := s.feed.appliedOffset(t.Context(), "c", "key"); got != want || err != nil {
			t.Errorf("at cut number %d: got offset %d and the error %v, want %d", cutNumber, got, err, want)
		}
	}
}

// deaf is a kafka.Listener that ignores all events.
type deaf struct{}

func (deaf) Assigned([]record.TopicPartition)      {}
func (deaf) Revoked([]record.TopicPartition, bool) {}
