package processor

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// placeBids writes the checkpoints of bids, at most one per partition, and sets the outcome of each.
// A bid with an error may still be the current checkpoint, but its epoch must not be used.
func placeBids(ctx context.Context, stream kafka.Config, p *kafka.Producer, bids []*engine.Bid) {
	records := make([]record.Record, len(bids))
	for i, b := range bids {
		records[i] = b.First.Record(b.State)
	}
	offsets, sendErr := p.Deliver(ctx, records).Wait(ctx)
	var g errgroup.Group
	g.SetLimit(8)
	for _, b := range bids {
		var acknowledged bool
		if b.Offset, acknowledged = offsets[b.State]; !acknowledged {
			b.Err = fmt.Errorf("write checkpoint: %w", sendErr)
			continue
		}
		g.Go(func() error {
			b.Err = b.Decide(func(from, end int64, fn func(record.Record) error) error {
				reader, err := kafka.NewReader(stream)
				if err != nil {
					return err
				}
				defer reader.Close()
				ctx, cancel := context.WithTimeout(ctx, sendTimeout)
				defer cancel()
				_, err = reader.ReadUntil(ctx, b.State, from, end, fn)
				return err
			})
			return nil
		})
	}
	_ = g.Wait() // the errors are in the bids
}

// Checkpoints tracks the current checkpoints of state partitions, to decide how far journals can be
// trimmed. The zero value is ready to use. It is not safe for concurrent use.
type Checkpoints struct {
	current map[record.TopicPartition]engine.Checkpoint
	read    map[record.TopicPartition]int64 // offset of the next record to read
}

// Update reads the records that were appended to the state partitions since the last call, and drops
// all other partitions. After an error the checkpoints may be out of date.
func (c *Checkpoints) Update(ctx context.Context, stream kafka.Config, admin *kafka.Admin, states []record.TopicPartition) error {
	ends, err := admin.EndOffsets(ctx, states)
	if err != nil {
		return err
	}
	current, read := map[record.TopicPartition]engine.Checkpoint{}, map[record.TopicPartition]int64{}
	for _, tp := range states {
		current[tp], read[tp] = c.current[tp], c.read[tp]
		if ends[tp] < read[tp] { // the topic was recreated, or a former leader has responded
			c.current, c.read = nil, nil
			return fmt.Errorf("%s[%d] ends at offset %d, but had reached %d", tp.Topic, tp.Partition, ends[tp], read[tp])
		}
	}
	c.current, c.read = current, read
	err = stream.Live(ctx, maps.Clone(read), ends, func(records []record.Record) error {
		for _, r := range records {
			tp := record.TopicPartition{Topic: r.Topic, Partition: r.Partition}
			at := current[tp]
			if err := at.Read(r); err != nil {
				return err
			}
			current[tp], read[tp] = at, r.Offset+1
		}
		return nil
	})
	if err = cmp.Or(err, ctx.Err()); err != nil { // Live returns nil when its context ends
		return err
	}
	// The partition was truncated during the read, so its remaining checkpoint lies beyond the end
	// offset read above.
	if i := slices.IndexFunc(states, func(tp record.TopicPartition) bool { return read[tp] < ends[tp] }); i >= 0 {
		return fmt.Errorf("%s[%d] was truncated before its checkpoint could be read", states[i].Topic, states[i].Partition)
	}
	return nil
}

// JournalStarts returns the first offset of each journal partition that a checkpoint needs. Journals
// that no checkpoint needs are absent.
func (c *Checkpoints) JournalStarts() map[record.TopicPartition]int64 {
	starts := map[record.TopicPartition]int64{}
	for _, at := range c.current {
		if from, known := starts[at.Journal]; at.Writer != 0 && (!known || at.From < from) {
			starts[at.Journal] = at.From
		}
	}
	return starts
}

// groupPosition returns the group offset that corresponds to a checkpoint. The offset serves lag
// monitoring and limits the retention of the process partition; owners never read it.
func groupPosition(c engine.Checkpoint) kafka.Position {
	return kafka.Position{Offset: c.Next, Metadata: fmt.Sprint("epoch ", c.Epoch)}
}
