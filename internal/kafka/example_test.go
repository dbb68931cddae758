package kafka_test

import (
	"context"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

// Every component uses this function to find the partition of a key.
func ExamplePartitionFor() {
	for _, key := range []string{"alice", "bob", "carol"} {
		fmt.Println(key, logrecord.PartitionFor([]byte(key), 4))
	}
	// Output:
	// alice 1
	// bob 2
	// carol 2
}

// This example writes a record, and then reads the partition up to its current end.
func ExampleReader() {
	ctx := context.Background()
	broker, err := devbroker.StartEmbedded(ctx, devbroker.EmbeddedConfig{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer broker.Close()
	cfg := kafka.Config{Bootstrap: broker.Bootstrap()}
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer admin.Close()
	if _, err := admin.EnsureTopics(ctx, []kafka.TopicSpec{{Name: "orders", Partitions: 1, Replication: 1}}); err != nil {
		fmt.Println(err)
		return
	}
	producer, err := kafka.NewProducer(cfg)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer producer.Close()
	if err := producer.Send(ctx, "orders", 0, []byte("4711"), []byte("two of these")); err != nil {
		fmt.Println(err)
	}
	reader, err := kafka.NewReader(cfg)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer reader.Close()
	end, err := reader.ReadTo(ctx, logrecord.TopicPartition{Topic: "orders"}, kafka.OffsetBeginning, func(r logrecord.Record) error {
		fmt.Printf("%s: %s\n", r.Key, r.Value)
		return nil
	})
	fmt.Println(end, err)
	// Output:
	// 4711: two of these
	// 1 <nil>
}
