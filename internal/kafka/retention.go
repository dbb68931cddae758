package kafka

import (
	"context"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Retention deletes the old records of a topic once consumer groups have processed them.
// Broker-side retention would delete records that are still needed.
type Retention struct {
	Topic      string
	Partitions int32
	// Groups lists the consumer groups that need the records: the storage workers of every target,
	// or the processors. Records that any group has not processed are kept. An offset that was
	// reset counts as 0.
	Groups []string
	// If NoReaders is true, records are deleted even though Groups is empty. Otherwise an empty
	// Groups list keeps all records.
	NoReaders bool
	// Margin is the number of records to keep before the slowest group's offset, however old they are.
	Margin int64
}

// Apply deletes the records that are older than the given time and that no group needs.
func (r Retention) Apply(ctx context.Context, admin *Admin, before time.Time) error {
	if len(r.Groups) == 0 && !r.NoReaders {
		return nil
	}
	tps := make([]logrecord.TopicPartition, r.Partitions)
	for i := range tps {
		tps[i] = logrecord.TopicPartition{Topic: r.Topic, Partition: int32(i)} // the value is below Partitions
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
