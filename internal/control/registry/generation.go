package registry

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ActionRepartition is the action of the operation that announces a change of the
// number of partitions: processors stop until it has an outcome, a version with
// other generations is published, or RepartitionLease has passed.
const ActionRepartition = "repartition"

// RepartitionLease is how long processors wait for whoever announced.
const RepartitionLease = 20 * time.Second

// Announce appends an operation to the platform topic.
func Announce(ctx context.Context, log kafka.Config, names topology.Names, op *rkcyv1.Operation) error {
	return Append(ctx, log, names, "operation", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Operation{Operation: op}})
}

// FollowRepartitions calls fn with every operation of ActionRepartition that is
// appended from now on, its start and its outcome, until ctx ends. started is
// called once nothing can be missed any more.
func FollowRepartitions(ctx context.Context, log kafka.Config, names topology.Names, started func(), fn func(*rkcyv1.Operation)) error {
	reader, err := kafka.NewReader(log)
	if err != nil {
		return err
	}
	defer reader.Close()
	take := func(r record.Record) *rkcyv1.Operation {
		m := &rkcyv1.PlatformRecord{}
		if string(r.Key) == platformKey || proto.Unmarshal(r.Value, m) != nil || m.GetOperation() == nil {
			return nil
		}
		op := m.GetOperation()
		if op.GetAction() == ActionRepartition {
			return op
		}
		return nil
	}
	at := record.TopicPartition{Topic: names.PlatformTopic()}
	next, err := reader.ReadTo(ctx, at, kafka.OffsetBeginning, func(r record.Record) error {
		if op := take(r); op != nil && time.Since(time.UnixMilli(op.GetTimeMs())) < RepartitionLease {
			fn(op)
		}
		return nil
	})
	if err != nil {
		return Unavailable(err)
	}
	return reader.Follow(ctx, at, next, started, func(r record.Record) {
		if op := take(r); op != nil {
			fn(op)
		}
	})
}
