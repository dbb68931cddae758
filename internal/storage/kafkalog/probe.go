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
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Barrier{Barrier: &rkcyv1.Barrier{}}})
	if err != nil {
		return err
	}
	producer, err := kafka.NewProducer(cfg)
	if err != nil {
		return err
	}
	defer producer.Close()
	probes := make([]logrecord.Record, len(tps))
	for i, tp := range tps {
		probes[i] = logrecord.Record{Topic: tp.Topic, Partition: tp.Partition, Value: value}
	}
	if _, err := producer.Deliver(ctx, probes).Wait(ctx); err != nil {
		return kafka.Unavailable(err)
	}
	return nil
}
