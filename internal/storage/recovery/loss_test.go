package recovery

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMissingRetiredTopicIsReportedIfDatabaseNeedsIt(t *testing.T) {
	log := kafkatest.Config(t)
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	config := &rkcyv1.PlatformConfig{Name: kafkatest.Name(t, "game"), Environment: "test", Concerns: []*rkcyv1.ConcernConfig{{
		Name: "player", Generation: 2, Partitions: 1,
		Retired: []*rkcyv1.RetiredGeneration{{Generation: 1, Partitions: 1, StorageEnds: []int64{5}}},
	}}}
	names, state := topology.NewNames(config), &registry.State{Current: &rkcyv1.PlatformVersion{Config: config}}
	for next, want := range map[int64]bool{4: true, 5: false} {
		at := storageapi.Position{
			Log: topology.LogOf(config), Applied: map[storageapi.Partition]storageapi.AppliedOffset{{
				Concern: "player", Generation: 1,
			}: {Next: next}},
		}
		losses, err := findLosses(t.Context(), log, admin, names, state, at, nil)
		retired := names.Of("player", topology.KindStorage, 1)
		if got := strings.Contains(strings.Join(losses.Unknown, "\n"), retired); err != nil || got != want {
			t.Errorf("at offset %d of 5: unknown losses %q, error %v", next, losses.Unknown, err)
		}
	}
}
