// Package audit is what tests of whole platforms share: requests that are made
// again while the database is slow, and what the log has when all is over.
package audit

import (
	"context"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/order"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Slow reports whether a transaction was refused because the database took longer to
// read an instance than processors wait, as happens where others use the machine, too.
// Nothing was done.
func Slow(err error) bool {
	return gateway.StatusOf(err).Code() == codes.Unavailable && strings.Contains(err.Error(), "the database ")
}

// Insist tries what makes an instance, or needs one that nobody has asked for yet: it is
// read from the database first. While that is slow it tries again, for a minute.
func Insist(try func() error) error {
	for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		if err := try(); !Slow(err) || time.Now().After(end) {
			return err
		}
	}
}

// Call calls a method as Insist does.
func Call[In, Out any](ctx context.Context, call func(context.Context, In, ...grpc.CallOption) (Out, error), in In) (out Out, err error) {
	err = Insist(func() (err error) { out, err = call(ctx, in); return err })
	return out, err
}

// ReadAll reads every committed record of a topic, but for a state topic, that counts,
// partition by partition. Nothing may have been deleted.
func ReadAll(ctx context.Context, cfg kafka.Config, topic string, partitions int32, fn func(record.Record) error) error {
	sequences := make([]record.Sequence, partitions)
	for p := range sequences {
		sequences[p].Begin(0)
	}
	return readAll(ctx, cfg, topic, partitions, func(r record.Record) error {
		if !sequences[r.Partition].Take(&r) {
			return nil
		}
		return fn(r)
	})
}

func readAll(ctx context.Context, cfg kafka.Config, topic string, partitions int32, fn func(record.Record) error) error {
	reader, err := kafka.NewReader(cfg)
	if err != nil {
		return err
	}
	defer reader.Close()
	for p := range partitions {
		if _, err := reader.ReadTo(ctx, record.TopicPartition{Topic: topic, Partition: p}, kafka.OffsetBeginning, fn); err != nil {
			return fmt.Errorf("%s[%d]: %w", topic, p, err)
		}
	}
	return nil
}

// Undone returns how many offsets of a process topic its processors have not done with.
// What follows from all before them is in the log.
func Undone(ctx context.Context, cfg kafka.Config, group, topic string, partitions int32) (int64, error) {
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		return 0, err
	}
	defer admin.Close()
	tps := make([]record.TopicPartition, partitions)
	for p := range tps {
		tps[p] = record.TopicPartition{Topic: topic, Partition: int32(p)} //nolint:gosec // few
	}
	done, err := admin.GroupOffsets(ctx, group, tps)
	if err != nil {
		return 0, err
	}
	ends, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return 0, err
	}
	var n int64
	for _, tp := range tps {
		n += ends[tp] - max(done[tp], 0)
	}
	return n, nil
}

// OpenHolds returns how many holds and parked visits a state topic has. Once
// all is done there are none.
func OpenHolds(ctx context.Context, cfg kafka.Config, topic string, partitions int32) (int, error) {
	live, newest := make([]map[string]bool, partitions), make([]order.State, partitions)
	for p := range live {
		live[p] = map[string]bool{}
	}
	err := readAll(ctx, cfg, topic, partitions, func(r record.Record) error {
		if !order.Replace(&newest[r.Partition], live[r.Partition], &r) || len(r.Value) == 0 {
			return nil
		}
		record := &rkcyv1.StateRecord{}
		if err := proto.Unmarshal(r.Value, record); err != nil {
			return err
		}
		if record.GetLock() != nil || record.GetSuspendedVisit() != nil {
			live[r.Partition][string(r.Key)] = true
		}
		return nil
	})
	n := 0
	for _, l := range live {
		n += len(l)
	}
	return n, err
}

// DistantCron returns a cron expression that does not fire within the next four months.
// Tests use it for schedules that they run by hand, also while they move the clock.
func DistantCron() string {
	return fmt.Sprintf("0 0 1 %d *", (int(time.Now().Month())+5)%12+1)
}
