package processor

import (
	"context"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// Recover prepares process partitions for a repartitioning: it takes them over and replays the
// journals of their previous owners. The caller must own them; see CheckExclusive. The
// announcement argument is the offset at which the caller announced its repartitioning. The new
// checkpoints record that offset, so no processor serves these partitions again until the
// repartitioning has succeeded or failed.
func Recover(
	ctx context.Context, stream kafka.Config, admin *kafka.Admin, group *kafka.Group, topics map[string]engine.Topics,
	partitions []logrecord.TopicPartition,
	announcement int64,
) (map[logrecord.TopicPartition]engine.Settled, error) {
	assigned := time.Now() // or earlier
	states, storages := make([]logrecord.TopicPartition, len(partitions)), make([]logrecord.TopicPartition, len(partitions))
	for i, tp := range partitions {
		states[i] = logrecord.TopicPartition{Topic: topics[tp.Topic].State, Partition: tp.Partition}
		storages[i] = logrecord.TopicPartition{Topic: topics[tp.Topic].Storage, Partition: tp.Partition}
	}
	var checkpoints Checkpoints
	if err := checkpoints.Update(ctx, stream, admin, states); err != nil {
		return nil, err
	}
	producer, err := kafka.NewProducer(stream)
	if err != nil {
		return nil, err
	}
	defer producer.Close()
	lows, err := admin.LowWatermarks(ctx, partitions)
	if err != nil {
		return nil, err
	}
	ends, err := admin.EndOffsets(ctx, slices.Concat(partitions, storages))
	if err != nil {
		return nil, err
	}
	tails := map[engine.JournalPosition]*recoveredTail{}
	claims := make([]*engine.EpochClaim, len(partitions))
	offsets := map[logrecord.TopicPartition]kafka.Position{}
	for i, tp := range partitions {
		c, read := checkpoints.current[states[i]], checkpoints.read[states[i]]
		if c.Writer != 0 { // its owner has not released it in order, so its journal may have later commits
			recovered := tails[c.TailStart()]
			if recovered == nil { // partitions of one worker usually share their tail, which is then sent only once
				recovered = &recoveredTail{tail: engine.NewTail(c.From)}
				recovered.last, err = replayJournal(ctx, recovered.tail, stream, producer, c)
				if err != nil {
					return nil, err
				}
				tails[c.TailStart()] = recovered
			}
			c = c.Follow(tp, storages[i], recovered.tail, recovered.last)
		}
		// An owner that missed the announcement of the repartition may have processed records
		// beyond the end offset fetched above, so c.Next can exceed that offset.
		if err := c.CheckRetained(tp, lows[tp], max(ends[tp], c.Next), read+ends[storages[i]] > 0); err != nil {
			return nil, err
		}
		// The epoch claim names no journal, because nothing will be committed in its epoch. It only fences the former owner.
		claims[i] = &engine.EpochClaim{Partition: tp, State: states[i], First: c.Successor(engine.JournalPosition{}), ReadOffset: read}
		// An abort also decides all earlier attempts, so the checkpoint has to name only the latest.
		claims[i].First.Announcement = max(c.Announcement, announcement)
		offsets[tp] = groupPosition(c)
	}
	// The new checkpoints name no writer, so the next processor will not wait for the lease of one that was removed.
	if len(tails) > 0 {
		if err := awaitFormerLease(ctx, assigned, defaultLease); err != nil {
			return nil, err
		}
	}
	// A successful offset commit proves that the caller was still a group member after it read the checkpoints,
	// so the takeover below cannot displace a later owner.
	if err := group.Commit(offsets); err != nil {
		return nil, err
	}
	placeClaims(ctx, stream, producer, claims)
	out := map[logrecord.TopicPartition]engine.Settled{}
	for i, b := range claims {
		if b.Err != nil {
			return nil, b.Err
		}
		out[partitions[i]] = engine.Settled{
			Epoch: b.First.Epoch, Next: b.First.Next, Changes: b.First.Changes, StateEnd: b.Offset + 1,
			StorageEnd: b.First.StorageEnd,
		}
	}
	return out, nil
}
