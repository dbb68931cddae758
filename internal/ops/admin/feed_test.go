package admin

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A primary that was restored to a state before a repartitioning lacks changes that only the retired topic has.
func TestShowRefusesPrimaryBehindRepartitioning(t *testing.T) {
	log := kafkatest.Config(t)
	router := topology.NewRouter(&rkcyv1.PlatformConfig{
		Name: kafkatest.Name(t, "feed"), Environment: "test", Concerns: []*rkcyv1.ConcernConfig{{
			Name: "c", Generation: 2, Partitions: 1, Retired: []*rkcyv1.RetiredGeneration{{Generation: 1, Partitions: 2, CutNumber: 7}},
		}},
	})
	tp := logrecord.TopicPartition{Topic: router.Names().StorageTopic("c")}
	brokers, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer brokers.Close()
	if _, err := brokers.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: tp.Topic, Partitions: 1, Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	group, err := kafka.NewGroup(log, kafka.GroupConfig{Group: router.Names().TargetGroup("main"), Topics: []string{tp.Topic}},
		kafkatest.NopListener{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = group.Close() }()
	stale := func(context.Context, string, string) (*rkcyv1.Instance, error) {
		return &rkcyv1.Instance{Version: 1}, nil
	}
	primary := Database{Database: healthcheck.Database{Target: "main"}, Primary: true, Load: stale}
	s := New(Config{Log: log, Router: router, Databases: []Database{primary}})
	commit := func(cutNumber uint64) {
		at := map[logrecord.TopicPartition]kafka.Position{tp: kafka.AppliedPosition(logrecord.AppliedOffset{}, cutNumber)}
		for deadline := time.Now().Add(time.Minute); group.Commit(at) != nil && time.Now().Before(deadline); {
			_, _ = group.Poll(t.Context(), 1, 10*time.Millisecond) // it has yet to join
		}
	}
	commit(6)
	view, err := s.ShowInstance(t.Context(), &adminv1.ShowInstanceRequest{Concern: "c", Key: "key"})
	if txn.CodeOf(err) != errcode.Unavailable || !strings.Contains(err.Error(), "repartitioning") {
		t.Errorf("before the switch: got %v and the error %v", view, err)
	}
	commit(7)
	if from, err := s.feed.appliedOffset(t.Context(), "c", "key"); from != 0 || err != nil {
		t.Errorf("at the switch: got offset %d and the error %v", from, err)
	}
}
