package processor

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// If a replay deleted the state record of a transaction and then failed to write its outcome record, a lookup would
// report the committed transaction as unknown.
func TestReplayWritesOutcomesBeforeState(t *testing.T) {
	t.Parallel()
	cfg, topic := kafkatest.Config(t), kafkatest.Name(t, "replay")
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 2, Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	producer, err := kafka.NewProducer(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()

	tail := engine.NewTail(0)
	tail.State = []record.Record{{Topic: topic, Key: []byte("saga")}}
	tail.Changes = []record.Record{{Topic: topic, Partition: 1, Value: make([]byte, 64<<20)}} // too large to be written
	if _, err := resend(t.Context(), producer, tail); err == nil {
		t.Fatal("the change was written")
	}
	last, err := producer.Deliver(t.Context(), []record.Record{{Topic: topic, Key: []byte("next")}}).Wait(t.Context())
	if n := last[record.TopicPartition{Topic: topic}]; err != nil || n != 0 {
		t.Errorf("%d state records were written without the change (%v)", n, err)
	}
}
