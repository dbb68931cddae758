package monitor

import (
	"log/slog"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The lag of a reader covers all generations, and its progress is watched in the oldest one that it has not finished.
func TestReaderBehindInRetiredTopic(t *testing.T) {
	log := kafkatest.Config(t)
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	router := topology.NewRouter(&rkcyv1.PlatformConfig{
		Name: kafkatest.Name(t, "game"), Environment: "test", StorageTargets: []string{"main"},
		Concerns: []*rkcyv1.ConcernConfig{{
			Name: "player", Generation: 2, Partitions: 1,
			Retired: []*rkcyv1.RetiredGeneration{{Generation: 1, Partitions: 2, StorageEnds: []int64{0, 1}}},
		}},
	})
	for generation, partition := range map[uint32]int32{1: 1, 2: 0} {
		topic := router.Names().Of("player", topology.KindStorage, generation)
		if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 2, Replication: 1}}); err != nil {
			t.Fatal(err)
		}
		if err := producer.Send(t.Context(), topic, partition, []byte("key"), []byte("change")); err != nil {
			t.Fatal(err)
		}
	}
	m := New(Config{
		Router: router, Logger: slog.New(slog.DiscardHandler),
		State: func() *registry.State { return nil }, Processor: func() *processor.Processor { return nil },
		Readers: func() []ReaderStatus {
			return []ReaderStatus{{Concern: "player", Target: "main", Group: router.Names().TargetGroup("main")}}
		},
	})
	var stalls []*rkcyv1.Problem
	for range ProgressSamples + 1 {
		stalls = m.progress.Sample(t.Context(), admin)
	}
	if len(stalls) != 1 || !slices.Equal(stalls[0].GetPartitions(), []int32{1}) {
		t.Errorf("got the stalls %v, want one in partition 1", stalls)
	}
	if err := m.measureLag(t.Context(), admin); err != nil {
		t.Fatal(err)
	}
	if got := latest(&m.lags.readers)[readerID{"player", "main"}]; got != 2 {
		t.Errorf("the lag is %d, want 2", got)
	}
}
