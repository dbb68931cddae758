package kafkatest

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// CreateTopic creates a topic with one partition.
func CreateTopic(ctx context.Context, t testing.TB, bootstrap, topic string, replication int) {
	t.Helper()
	admin, err := kafka.NewAdmin(kafka.Config{Bootstrap: bootstrap})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	_, err = admin.EnsureTopics(ctx, []kafka.TopicSpec{{Name: topic, Partitions: 1, Replication: replication}})
	if err != nil {
		t.Fatal(err)
	}
}

// Append appends one record, retrying if necessary, and returns its offset.
func Append(ctx context.Context, t testing.TB, bootstrap, topic, value string) int64 {
	t.Helper()
	p, err := kafka.NewProducer(kafka.Config{Bootstrap: bootstrap})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	for {
		last, err := p.Deliver(ctx, []logrecord.Record{{Topic: topic, Value: []byte(value)}}).Wait(ctx)
		if err == nil {
			return last[logrecord.TopicPartition{Topic: topic}]
		}
		t.Logf("retrying: %v", err)
		if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
}

// proof is the value of a record that is written only to find the end of a topic.
const proof = "proof"

// ReadAll returns all values in a topic with one partition. It writes a record first, because a
// deposed leader can report a stale end offset but cannot acknowledge a write.
func ReadAll(ctx context.Context, t testing.TB, bootstrap, topic string) []string {
	t.Helper()
	cfg, tp := kafka.Config{Bootstrap: bootstrap}, logrecord.TopicPartition{Topic: topic}
	end := Append(ctx, t, bootstrap, topic, proof)
	r, err := kafka.NewReader(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	var out []string
	_, err = r.ReadUntil(ctx, tp, kafka.OffsetBeginning, end, func(rec logrecord.Record) error {
		if string(rec.Value) != proof {
			out = append(out, string(rec.Value))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}
