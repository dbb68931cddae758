package registry_test

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The record that a reader has started a partition survives snapshots and new versions, until a
// version removes the reader.
func TestStartLastsAsLongAsItsReader(t *testing.T) {
	log := kafkatest.Config(t)
	text := "name: " + kafkatest.Name(t, "starts") + "\nconcerns:\n  - {name: player, partitions: 1}\n"
	registrytest.Update(t, log, text)
	names := registrytest.Parse(t, text).Names()
	config := state(t, log, names).Current.GetConfig()
	tp := logrecord.TopicPartition{Topic: names.StorageTopic("player")}
	guard := &registry.OffsetGuard{
		Log: log, Names: names, State: func() *registry.State { return nil },
		Reader: &rkcyv1.PauseScope{Target: "mails"}, Group: names.HandlerGroup("player", "mails"),
	}
	if err := guard.RecordStart(t.Context(), tp.Topic, []int32{0}); err != nil {
		t.Fatal(err)
	}
	if done, err := registry.Compact(t.Context(), log, names, 1, time.Now()); err != nil || !done {
		t.Fatalf("no snapshot: %v", err)
	}
	version := uint64(1)
	for _, handlers := range [][]*rkcyv1.ChangeHandlerConfig{{{Name: "mails"}}, nil} {
		version++
		config.Concerns[0].ChangeHandlers = handlers
		if err := registry.Publish(t.Context(), log, &rkcyv1.PlatformVersion{Version: version, Config: config}); err != nil {
			t.Fatal(err)
		}
		refusals, err := guard.Check(t.Context(), map[logrecord.TopicPartition]kafka.Position{tp: {Offset: -1}})
		if err != nil || len(refusals) != len(handlers) {
			t.Errorf("with handlers %v, a missing offset gives %v, %v", handlers, refusals, err)
		}
	}
}
