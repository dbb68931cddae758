package kafkalog

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Probe appends a record without effect to each of the process partitions. Once the processors have committed its offset,
// the other topics show everything that the partition's owner had committed before. That includes the effects of direct
// requests and relayed messages, which have no offset to wait for.
func Probe(ctx context.Context, cfg kafka.Config, tps []logrecord.TopicPartition) error {
	producer, err := kafka.NewProducer(cfg)
	if err != nil {
		return err
	}
	defer producer.Close()
	_, err = ProbeWith(ctx, producer, tps)
	return kafka.Unavailable(err)
}

// ProbeWith is like Probe with the caller's producer, and returns the offsets of the records.
func ProbeWith(
	ctx context.Context, producer *kafka.Producer, tps []logrecord.TopicPartition,
) (map[logrecord.TopicPartition]int64, error) {
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Barrier{Barrier: &rkcyv1.Barrier{}}})
	if err != nil {
		return nil, err
	}
	probes := make([]logrecord.Record, len(tps))
	for i, tp := range tps {
		probes[i] = logrecord.Record{Topic: tp.Topic, Partition: tp.Partition, Value: value}
	}
	return producer.Deliver(ctx, probes).Wait(ctx)
}
