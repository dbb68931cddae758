package registry_test

import (
	"context"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
)

// The state that Follow reports must reach the end offset of the platform topic. Otherwise every
// process would conclude that it has stopped receiving records.
func TestFollowersReachTheEnd(t *testing.T) {
	log := kafkatest.Config(t)
	text := "name: " + kafkatest.Name(t, "taken") + "\nconcerns:\n  - {name: player, partitions: 2"
	registrytest.Update(t, log, text+"}\n")
	names := registrytest.Parse(t, text+"}\n").Names()
	seen := make(chan *registry.State, 100)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- registry.Follow(ctx, log, names, func(s *registry.State) { seen <- s }) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	follow := func(version uint64) *registry.State {
		t.Helper()
		for {
			select {
			case s := <-seen:
				if s.Current.GetVersion() == version {
					return s
				}
			case <-time.After(time.Minute):
				t.Fatalf("version %d never arrives", version)
			}
		}
	}
	follow(1)
	registrytest.Update(t, log, text+", retention: {dead_letter: 60d}}\n")
	live := follow(2)
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topic := logrecord.TopicPartition{Topic: names.PlatformTopic()}
	if ends, err := admin.EndOffsets(t.Context(), []logrecord.TopicPartition{topic}); err != nil || ends[topic] != live.Next {
		t.Errorf("the topic ends at %d, the follower is at %d: %v", ends[topic], live.Next, err)
	}
}
