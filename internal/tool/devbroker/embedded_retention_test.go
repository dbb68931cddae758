package devbroker_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

func TestEmbeddedKeepsCommittedOffsets(t *testing.T) {
	input := logrecord.TopicPartition{Topic: "input"}
	// start commits an offset on a broker that looks for expired ones all the time, and returns a function that reads it.
	start := func(properties map[string]string) (committed func() int64) {
		properties["offsets.retention.check.interval.ms"] = "1"
		b, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{Properties: properties})
		noError(t, err)
		t.Cleanup(b.Close)
		cfg := kafka.Config{Bootstrap: b.Bootstrap()}
		kafkatest.CreateTopic(t.Context(), t, b.Bootstrap(), input.Topic, 1)
		kafkatest.ResetOffset(t, cfg, "g", input, 7)
		admin, err := kafka.NewAdmin(cfg)
		noError(t, err)
		t.Cleanup(admin.Close)
		return func() int64 {
			got, err := admin.GroupOffsets(t.Context(), "g", []logrecord.TopicPartition{input})
			noError(t, err)
			return got[input]
		}
	}
	ours := start(map[string]string{})
	control := start(map[string]string{"offset.retention.ms": "1"})
	testkit.Until(t, "a broker with a short retention has deleted its offset", func() bool { return control() != 7 })
	if got := ours(); got != 7 {
		t.Errorf("the committed offset is %d, want 7", got)
	}
}
