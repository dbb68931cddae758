package operations

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/monitor"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

func TestProgressWatchReportsOnlyUnmovedBacklogs(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	names := w.Config.Names()
	version, err := registry.Current(t.Context(), w.Kafka, names)
	if err != nil {
		t.Fatal(err)
	}
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	send := func(concern string, partition int32) {
		t.Helper()
		if err := producer.Send(t.Context(), names.ProcessTopic(concern), partition, []byte("k"), []byte{0xff}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := w.Admin(version.GetConfig()).Pause(t.Context(),
		&adminv1.PauseRequest{Scope: &adminv1.Scope{Concern: "player"}, Reason: "test"}); err != nil {
		t.Fatal(err)
	}
	state, err := registry.Read(t.Context(), w.Kafka, names)
	if err != nil {
		t.Fatal(err)
	}
	watch := monitor.NewProgress(monitor.Config{
		Log: w.Kafka, Router: topology.NewRouter(version.GetConfig()), Concerns: []string{"player", "character"},
		State: func() *registry.State { return state }, Readers: func() []monitor.ReaderStatus { return nil },
		Logger: slog.New(slog.DiscardHandler),
	}).Sample
	sample := func() (stalled string) {
		for _, s := range watch(t.Context(), admin) {
			stalled += fmt.Sprint(s.GetConcern(), s.GetPartitions())
		}
		return stalled
	}

	// Partition 0 of character is idle, and partition 1 has a backlog. Partition 0 of player also
	// has a backlog, but is paused.
	send("character", 1)
	send("player", 0)
	for i := range monitor.ProgressSamples {
		if got := sample(); got != "" {
			t.Fatalf("sample %d reports %s too early", i, got)
		}
	}
	if got := sample(); got != "character[1]" {
		t.Fatalf("stalled: %q, want character[1]", got)
	}

	// A partition whose offset has advanced is not reported as stalled, even if it has a new
	// backlog.
	_, stop := w.Start(t, node.Roles{Processor: true})
	tp := logrecord.TopicPartition{Topic: names.ProcessTopic("character"), Partition: 1}
	testkit.Until(t, "the record is processed", func() bool {
		at, err := admin.GroupOffsets(t.Context(), names.ProcessGroup(), []logrecord.TopicPartition{tp})
		return err == nil && at[tp] > 0
	})
	stop()
	send("character", 1)
	if got := sample(); got != "" {
		t.Fatalf("stalled after progress: %s", got)
	}
}
