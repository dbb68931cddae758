package processor

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// placeClaims tries to take ownership of partitions. An epoch claim is an attempt to become a partition's owner by appending
// the checkpoint that begins its next epoch; it wins if that checkpoint is the first of the epoch in the log.
// placeClaims appends the checkpoint of each claim, at most one per partition, and sets the claim's Offset and Err. The
// checkpoint of a failed claim may still have become the partition's current one, but the caller must not use its
// epoch.
func placeClaims(ctx context.Context, stream kafka.Config, p *kafka.Producer, claims []*engine.EpochClaim) {
	records := make([]logrecord.Record, len(claims))
	for i, claim := range claims {
		records[i] = claim.First.Record(claim.State)
	}
	offsets, sendErr := p.Deliver(ctx, records).Wait(ctx)
	var g errgroup.Group
	g.SetLimit(8) // each epoch claim that has to read opens a Kafka client
	for _, claim := range claims {
		var acknowledged bool
		claim.Offset, acknowledged = offsets[claim.State]
		// The others may still have been acknowledged, so each is judged by its own offset. This one cannot be,
		// although it may be in the log.
		if !acknowledged {
			claim.Err = fmt.Errorf("write checkpoint: %w", sendErr)
			continue
		}
		g.Go(func() error {
			claim.Err = claim.Decide(func(from, end int64, fn func(logrecord.Record) error) error {
				reader, err := kafka.NewReader(stream)
				if err != nil {
					return err
				}
				defer reader.Close()
				ctx, cancel := context.WithTimeout(ctx, sendTimeout)
				defer cancel()
				_, err = reader.ReadUntil(ctx, claim.State, from, end, fn)
				return err
			})
			return nil
		})
	}
	_ = g.Wait() // each error is stored in its claim
}

// Checkpoints tracks the current checkpoints of state partitions, to decide how far journals can be
// trimmed. The zero value is ready to use. It is not safe for concurrent use.
type Checkpoints struct {
	current map[logrecord.TopicPartition]engine.Checkpoint
	read    map[logrecord.TopicPartition]int64 // offset of the next record to read
}

// Update reads the records that were appended to the state partitions since the last call, and drops
// all other partitions. After an error the checkpoints may be out of date.
func (c *Checkpoints) Update(ctx context.Context, stream kafka.Config, admin *kafka.Admin, states []logrecord.TopicPartition) error {
	ends, err := admin.EndOffsets(ctx, states)
	if err != nil {
		return err
	}
	current, read := map[logrecord.TopicPartition]engine.Checkpoint{}, map[logrecord.TopicPartition]int64{}
	for _, tp := range states {
		current[tp], read[tp] = c.current[tp], c.read[tp]
		if ends[tp] < read[tp] { // the topic was recreated, or a former leader returned a stale offset
			c.current, c.read = nil, nil // the next call reads everything again
			return fmt.Errorf(
				"%s[%d] ends at offset %d, but had reached %d earlier; the topic was recreated, or a broker returned a stale offset",
				tp.Topic, tp.Partition, ends[tp], read[tp])
		}
	}
	c.current, c.read = current, read
	err = stream.Live(ctx, maps.Clone(read), ends, func(records []logrecord.Record) error {
		for _, r := range records {
			tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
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
	// If the read stopped short, the partition was truncated in the meantime. Its current
	// checkpoint then lies beyond the end offset that was fetched above.
	if i := slices.IndexFunc(states, func(tp logrecord.TopicPartition) bool { return read[tp] < ends[tp] }); i >= 0 {
		return fmt.Errorf("%s[%d] was truncated before its checkpoint could be read", states[i].Topic, states[i].Partition)
	}
	return nil
}

// JournalStarts returns, for each journal partition, the lowest offset that any checkpoint still
// needs. It omits journals that no checkpoint refers to.
func (c *Checkpoints) JournalStarts() map[logrecord.TopicPartition]int64 {
	starts := map[logrecord.TopicPartition]int64{}
	for _, at := range c.current {
		if at.Writer == 0 { // the partition was released in order, and needs no journal
			continue
		}
		if from, known := starts[at.Journal]; !known || at.From < from {
			starts[at.Journal] = at.From
		}
	}
	return starts
}

// groupPosition returns the group offset that corresponds to a checkpoint. It is used only to
// monitor lag and to determine which process records can be deleted; a new owner resumes from the
// checkpoint instead.
func groupPosition(c engine.Checkpoint) kafka.Position {
	return kafka.Position{Offset: c.Next, Metadata: fmt.Sprint("epoch ", c.Epoch)}
}
