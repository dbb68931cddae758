package kafkatest_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

func TestTopicsAreDeletedWhenTheirTestEnds(t *testing.T) {
	cfg := kafkatest.Config(t)
	t.Setenv(kafkatest.EnvKafka, cfg.Bootstrap)
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	create := func(t *testing.T) string {
		topic := "rkcy." + kafkatest.Name(t, "orders") + ".process"
		if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 1, Replication: 1}}); err != nil {
			t.Fatal(err)
		}
		return topic
	}
	var ended string
	running := create(t)
	t.Run("ended", func(t *testing.T) { ended = create(t) })
	topics, err := admin.Topics(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, ok := topics[ended]; ok {
		t.Errorf("%s outlived its test", ended)
	}
	if _, ok := topics[running]; !ok {
		t.Errorf("%s was deleted with the topics of another test", running)
	}
}
