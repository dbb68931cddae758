package processor

import (
	"context"
	"maps"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
)

// tailCache holds the recovered journal tails of previous owners. A tail is the commits after a
// checkpoint. Partitions whose checkpoints name the same journal position share one recovery. It is
// safe for concurrent use.
type tailCache struct {
	mu      sync.Mutex
	byStart map[engine.JournalPosition]*recoveredTail
}

// forget empties the cache. The worker calls it when no restore is running.
func (t *tailCache) forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.byStart)
}

// recoveredTail is a journal tail whose effects are being sent again. The other fields may be read
// once done is closed.
type recoveredTail struct {
	tail *engine.Tail
	// last maps each partition to the offset of the last record that was resent to it.
	last map[logrecord.TopicPartition]int64
	err  error
	done chan struct{}
}

// read returns the journal tail of the checkpoint c: the commits that the previous owner made after c. It waits
// until that owner's journal is sealed and the commits' effects have been sent again and acknowledged. It starts
// this recovery unless the restore of another partition already has.
func (t *tailCache) read(ctx context.Context, rs *restorer, c engine.Checkpoint) (*recoveredTail, error) {
	at := c.TailStart()
	t.mu.Lock()
	l := t.byStart[at]
	if l == nil {
		if t.byStart == nil {
			t.byStart = map[engine.JournalPosition]*recoveredTail{}
		}
		// The recovery runs apart from this restore and its context, because other partitions may wait for it too.
		l = &recoveredTail{tail: engine.NewTail(c.From), done: make(chan struct{})}
		t.byStart[at] = l
		rs.member.wg.Go(func() {
			defer close(l.done)
			l.last, l.err = rs.recoverJournal(l.tail, c)
			if l.err != nil {
				t.mu.Lock()
				delete(t.byStart, at) // the next caller retries
				t.mu.Unlock()
			}
		})
	}
	t.mu.Unlock()
	select {
	case <-l.done:
		return l, l.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// recoverJournal reads into t the commits that the previous owner made after the checkpoint c, and sends their
// effects again; see replayJournal. Because this seals the previous owner's journal, it first confirms that the
// worker is still a member of the consumer group.
func (rs *restorer) recoverJournal(t *engine.Tail, c engine.Checkpoint) (map[logrecord.TopicPartition]int64, error) {
	if err := rs.member.confirmMembership(); err != nil {
		return nil, err
	}
	last, err := replayJournal(rs.member.base, t, rs.member.cfg.Stream, rs.member.fast, c)
	rs.member.cfg.Logger.Info("replayed the journal of the previous owner", "journal", c.Journal.Topic, "partition", c.Journal.Partition,
		"changes", len(t.Changes), "messages", len(t.Messages), "responses", len(t.Responses))
	return last, err
}

// replayJournal seals the journal that c names, reads the commits after c into t, and sends their
// effects again. It returns the offset of the last record in each partition.
func replayJournal(
	ctx context.Context, t *engine.Tail, stream kafka.Config, p *kafka.Producer, c engine.Checkpoint,
) (map[logrecord.TopicPartition]int64, error) {
	if err := journal.Read(ctx, stream, p, c.Journal, c.Writer, c.From, t.Add); err != nil {
		return nil, err
	}
	return resend(ctx, p, t)
}

// resend sends the effects of a tail, each kind once the previous one is acknowledged.
func resend(ctx context.Context, p *kafka.Producer, t *engine.Tail) (map[logrecord.TopicPartition]int64, error) {
	last := map[logrecord.TopicPartition]int64{}
	for _, records := range t.Stages() {
		offsets, err := p.DeliverPaced(ctx, records)
		if err != nil {
			return nil, err
		}
		maps.Copy(last, offsets)
	}
	return last, nil
}
