package node

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// retentionBehind is what a new owner of a partition reads before the watermark.
const retentionBehind = 10_000

// trim deletes records of process and storage topics that are older than they have
// to be kept, and that nobody needs: the processors have read them, or every storage
// target has them.
func (c *chores) trim(ctx context.Context, now time.Time) {
	names := c.router.Names()
	for _, k := range c.router.Config().GetConcerns() {
		process := kafka.Retention{Topic: names.ProcessTopic(k.GetName()), Groups: []string{names.ProcessGroup()}}
		c.apply(ctx, k.GetPartitions(), process, now, k.GetProcessRetentionMs())
		changes := kafka.Retention{Topic: names.StorageTopic(k.GetName()), Margin: retentionBehind}
		for _, t := range append(c.targets(), consumersOf(k)...) {
			changes.Groups = append(changes.Groups, names.StorageGroup(k.GetName(), t))
		}
		c.apply(ctx, k.GetPartitions(), changes, now, k.GetStorageRetentionMs())
	}
	responses := kafka.Retention{Topic: names.ResponseTopic(), NoReaders: c.cfg.history() == 0}
	if !responses.NoReaders {
		responses.Groups = []string{names.HistoryGroup(c.cfg.Platform.Primary().GetName())}
	}
	c.apply(ctx, c.router.Config().GetEdgeSlots(), responses, now, topology.ResponseRetention.Milliseconds())
}

// trimJournals deletes what no owner of a partition needs any more.
func (c *chores) trimJournals(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	if err := c.deleteJournals(ctx); err != nil {
		c.failed(ctx, "journals could not be shortened", err)
	}
}

func (c *chores) deleteJournals(ctx context.Context) error {
	exist, err := c.admin.Topics(ctx)
	if err != nil {
		return err
	}
	names := c.router.Names()
	var journals, states []record.TopicPartition
	add := func(name string, generation uint32, partitions int32) {
		for i := range partitions {
			at := func(kind topology.Kind) record.TopicPartition {
				return record.TopicPartition{Topic: names.Of(name, kind, generation), Partition: i}
			}
			if exist[at(topology.KindJournal).Topic] > 0 {
				journals, states = append(journals, at(topology.KindJournal)), append(states, at(topology.KindState))
			}
		}
	}
	for _, k := range c.router.Config().GetConcerns() {
		add(k.GetName(), k.GetGeneration(), k.GetPartitions())
		for _, r := range k.GetRetired() {
			add(k.GetName(), r.GetGeneration(), r.GetPartitions())
		}
	}
	// The limit is where the journals ended in the previous round. A checkpoint that was written since then, or is
	// still on its way, names no earlier offset.
	ends := c.journalEnds
	if c.journalEnds, err = c.admin.EndOffsets(ctx, journals); err != nil {
		return err
	}
	if err := c.checkpoints.Update(ctx, c.cfg.log(), c.admin, states); err != nil {
		return err
	}
	starts := c.checkpoints.JournalStarts()
	begins, err := c.admin.LowWatermarks(ctx, journals)
	if err != nil {
		return err
	}
	before := map[record.TopicPartition]int64{}
	for _, tp := range journals {
		end := ends[tp]
		if from, needed := starts[tp]; needed {
			end = min(end, from)
		}
		if end > begins[tp] {
			before[tp] = end
		}
	}
	if len(before) == 0 {
		return nil
	}
	return c.admin.DeleteRecordsBefore(ctx, before)
}

// apply goes by a retention; one of 0 or less is for ever.
func (c *chores) apply(ctx context.Context, partitions int32, r kafka.Retention, now time.Time, ms int64) {
	if ms <= 0 || ctx.Err() != nil {
		return
	}
	r.Partitions = partitions
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	if err := r.Apply(ctx, c.admin, now.Add(-time.Duration(ms)*time.Millisecond)); err != nil {
		c.failed(ctx, "old records could not be deleted", err, "topic", r.Topic)
	}
}
