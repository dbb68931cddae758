package generation

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A reset offset in a later generation counts only if the change handler has started there.
func TestResetOffsetDoesNotPassRetiredGeneration(t *testing.T) {
	t.Parallel()
	log := kafkatest.Config(t)
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	retired := &rkcyv1.RetiredGeneration{Generation: 1, Partitions: 1, StorageEnds: []int64{5}}
	c := &rkcyv1.ConcernConfig{
		Name: "player", Generation: 2, Partitions: 1, Retired: []*rkcyv1.RetiredGeneration{retired},
		ChangeHandlers: []*rkcyv1.ChangeHandlerConfig{{Name: "mails", All: true}},
	}
	config := &rkcyv1.PlatformConfig{Name: kafkatest.Name(t, "game"), Environment: "test", Concerns: []*rkcyv1.ConcernConfig{c}}
	names := topology.NewNames(config)
	current, group := names.StorageTopic("player"), names.HandlerGroup("player", "mails")
	var specs []kafka.TopicSpec
	for _, topic := range []string{names.PlatformTopic(), names.Of("player", topology.KindStorage, 1), current} {
		specs = append(specs, kafka.TopicSpec{Name: topic, Partitions: 1, Replication: 1})
	}
	if _, err := admin.EnsureTopics(t.Context(), specs); err != nil {
		t.Fatal(err)
	}
	passed := func() bool {
		t.Helper()
		state, err := registry.Read(t.Context(), log, names)
		if err != nil {
			t.Fatal(err)
		}
		p, err := NewProgress(t.Context(), admin, config, state)
		if err != nil {
			t.Fatal(err)
		}
		ok, err := p.Passed(t.Context(), c, retired, "mails")
		if err != nil {
			t.Fatal(err)
		}
		return ok
	}

	kafkatest.ResetOffset(t, log, group, logrecord.TopicPartition{Topic: current}, 0)
	if passed() {
		t.Error("the handler has passed the retired generation, although it has never started the current one")
	}
	guard := registry.OffsetGuard{
		Log: log, Names: names, State: func() *registry.State { return nil },
		Reader: &rkcyv1.PauseScope{Target: "mails"}, Group: group,
	}
	if err := guard.RecordStart(t.Context(), current, []int32{0}); err != nil {
		t.Fatal(err)
	}
	if !passed() {
		t.Error("the handler has not passed the retired generation, although it has started the current one")
	}
}
