package processor

import (
	"context"
	"slices"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// tailCache are what former owners have left. Partitions that had the same owner share one.
type tailCache struct {
	mu      sync.Mutex
	byStart map[engine.JournalPosition]*recoveredTail
}

// forget drops what was read, once no partition needs it.
func (t *tailCache) forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.byStart)
}

// recoveredTail is a tail that was sent again. last has the offsets of its last records.
type recoveredTail struct {
	tail *engine.Tail
	last map[record.TopicPartition]int64
	err  error
	done chan struct{}
}

// read ends a writer, and returns once all that its journal has from an offset on has arrived.
func (t *tailCache) read(ctx context.Context, rs *restorer, c engine.Checkpoint) (*recoveredTail, error) {
	at := c.TailStart()
	t.mu.Lock()
	l := t.byStart[at]
	if l == nil {
		if t.byStart == nil {
			t.byStart = map[engine.JournalPosition]*recoveredTail{}
		}
		l = &recoveredTail{tail: engine.NewTail(c.From), done: make(chan struct{})}
		t.byStart[at] = l
		rs.member.wg.Go(func() {
			defer close(l.done)
			if l.last, l.err = rs.recoverJournal(l.tail, c); l.err != nil {
				t.mu.Lock()
				delete(t.byStart, at) // whoever asks next tries again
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

// recoverJournal reads what a writer has left, and sends it again.
func (rs *restorer) recoverJournal(t *engine.Tail, c engine.Checkpoint) (map[record.TopicPartition]int64, error) {
	if err := rs.member.confirmMembership(); err != nil {
		return nil, err
	}
	last, err := replayJournal(rs.member.base, t, rs.member.cfg.Stream, rs.member.fast, c)
	rs.member.cfg.Logger.Info("replayed the journal of the previous owner", "journal", c.Journal.Topic, "partition", c.Journal.Partition,
		"changes", len(t.Changes), "messages", len(t.Messages), "responses", len(t.Responses))
	return last, err
}

// replayJournal reads what a writer has left in its journal, which ends it, and sends that again. It
// returns the offset of the last record in each partition.
func replayJournal(ctx context.Context, t *engine.Tail, stream kafka.Config, p *kafka.Producer, c engine.Checkpoint) (map[record.TopicPartition]int64, error) {
	if err := journal.Read(ctx, stream, p, c.Journal, c.Writer, c.From, t.Add); err != nil {
		return nil, err
	}
	last, err := p.Deliver(ctx, slices.Concat(t.State, t.Changes, t.Messages)).Wait(ctx)
	if err == nil {
		for i := range t.Responses { // they are not numbered, and the history wants them once
			t.Responses[i].Headers = append(t.Responses[i].Headers, record.Header{Key: record.Again})
		}
		_, err = p.Deliver(ctx, t.Responses).Wait(ctx)
	}
	return last, err
}
