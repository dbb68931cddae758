package kafka

import (
	"context"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

// Retention deletes old records of a topic that consumer groups read. The brokers'
// own retention would not ask whether they are still needed.
type Retention struct {
	Topic      string
	Partitions int32
	// Groups are those of the writers of every target, or that of the processors:
	// what one of them has not applied is not deleted; an offset that was reset counts as 0. Without groups nothing is, unless
	// Unread says that nobody has to read the records.
	Groups    []string
	NoReaders bool
	// Margin is how many records before the slowest group are kept besides, for
	// those who take over a partition.
	Margin int64
}

// Apply deletes the records from before a time that nobody needs.
func (r Retention) Apply(ctx context.Context, admin *Admin, before time.Time) error {
	if len(r.Groups) == 0 && !r.NoReaders {
		return nil
	}
	tps := make([]record.TopicPartition, r.Partitions)
	for i := range tps {
		tps[i] = record.TopicPartition{Topic: r.Topic, Partition: int32(i)} //nolint:gosec // below Partitions
	}
	ends, err := admin.OffsetsSince(ctx, tps, before)
	if err != nil {
		return fmt.Errorf("retention of %s: %w", r.Topic, err)
	}
	for _, group := range r.Groups {
		applied, err := admin.GroupPositions(ctx, group, tps)
		if err != nil {
			return fmt.Errorf("retention of %s: %w", r.Topic, err)
		}
		for _, tp := range tps {
			ends[tp] = min(ends[tp], applied[tp].Done()-r.Margin)
		}
	}
	lows, err := admin.LowWatermarks(ctx, tps)
	if err != nil {
		return fmt.Errorf("retention of %s: %w", r.Topic, err)
	}
	for _, tp := range tps {
		if ends[tp] <= lows[tp] {
			delete(ends, tp)
		}
	}
	if len(ends) == 0 {
		return nil
	}
	if err := admin.DeleteRecordsBefore(ctx, ends); err != nil {
		return fmt.Errorf("retention of %s: %w", r.Topic, err)
	}
	return nil
}
