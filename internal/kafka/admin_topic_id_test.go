package kafka_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

func TestTopicID(t *testing.T) {
	cfg := kafkatest.Config(t)
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	ids := map[string]bool{}
	for range 2 {
		topic := kafkatest.Name(t, "id")
		if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 1, Replication: 1}}); err != nil {
			t.Fatal(err)
		}
		id, err := admin.TopicID(t.Context(), topic)
		if err != nil || id == "" {
			t.Fatalf("%q, %v", id, err)
		}
		again, err := admin.TopicID(t.Context(), topic)
		if err != nil || again != id || ids[id] {
			t.Errorf("%q, %q, %v", id, again, err)
		}
		ids[id] = true
	}
	if id, err := admin.TopicID(t.Context(), kafkatest.Name(t, "nothing")); err == nil {
		t.Errorf("a topic that does not exist has id %q", id)
	}
}
