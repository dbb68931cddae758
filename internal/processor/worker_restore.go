package processor

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// restore starts to take a partition over, which stays paused until adopt takes
// it in. It is called on the worker's goroutine.
func (w *worker) restore(tp kafka.TopicPartition) {
	w.p.mirrors.close(tp)
	w.stopCalls(tp)
	delete(w.calls, tp)
	w.cancelRestore(tp)
	if w.isPaused(tp) {
		return
	}
	ctx, cancel := context.WithCancel(w.base)
	w.restoring[tp] = cancel
	released, own := w.released[tp]
	delete(w.released, tp)
	w.wg.Add(1)
	go func() {
		defer w.wg.Done()
		defer w.stalls.clear(tp, stallRestoreFailing, stallDataLoss)
		for attempt := 0; ; attempt++ {
			at, err := released, error(nil)
			if !own {
				at, err = w.position(ctx, tp)
			}
			var r *restorer
			var c checkpoint
			if err == nil {
				r, c, err = w.takeOver(ctx, tp, at)
			}
			switch {
			case err == nil:
				select {
				case w.restored <- restoredPartition{ctx, r, c}:
				case <-ctx.Done():
				}
				return
			case ctx.Err() != nil:
				return
			}
			w.stalls.set(restoreCondition(tp, err), time.Now())
			w.cfg.Logger.Warn("restore failed; it starts again", "topic", tp.Topic, "partition", tp.Partition, "error", err)
			select {
			case <-time.After(min(time.Duration(100<<min(attempt, 6))*time.Millisecond, 5*time.Second)):
			case <-ctx.Done():
				return
			}
		}
	}()
}

func (w *worker) position(ctx context.Context, tp kafka.TopicPartition) (kafka.Position, error) {
	at, err := w.group.Committed(ctx, []kafka.TopicPartition{tp})
	return at[tp], err
}

// takeOver follows section "Taking over a partition" of docs/design.md: it ends the former owner,
// sends again what that may have left, and reads state and changes.
func (w *worker) takeOver(ctx context.Context, tp kafka.TopicPartition, at kafka.Position) (*restorer, checkpoint, error) {
	began := time.Now()
	served := w.p.served[tp.Topic]
	storage := kafka.TopicPartition{Topic: served.topics.Storage, Partition: tp.Partition}
	state := kafka.TopicPartition{Topic: served.topics.State, Partition: tp.Partition}
	c, err := checkpointOf(at)
	if err != nil {
		return nil, c, err
	}
	if c.next < 0 && served.retired == nil {
		if err := w.refuseForgotten(ctx, tp, state, storage); err != nil {
			return nil, c, err
		}
	}
	c.next = max(c.next, 0)
	if c.moving {
		if outdated, err := w.cfg.Outdated(ctx); err != nil || outdated {
			return nil, c, errors.Join(errMoved, err)
		}
	}
	if old := served.retired; old != nil && int(tp.Partition) < len(old.ends) {
		c.next = max(c.next, old.ends[tp.Partition])
	}
	if c.writer != 0 {
		left, err := w.tails.read(ctx, w, c)
		if err != nil {
			return nil, c, fmt.Errorf("what the former owner has left: %w", err)
		}
		c = c.follow(tp, left.tail).sent(left.last, state, storage)
	}
	if err := w.claim(ctx); err != nil {
		return nil, c, err
	}
	r := newRestorer(newPartition(tp, served), 0)
	if served.retired == nil {
		if r, err = w.read(ctx, tp, c, state, storage); err != nil {
			return nil, c, err
		}
	}
	r.follow(c)
	w.cfg.Logger.Info("partition restored", "topic", tp.Topic, "partition", tp.Partition, "offset", c.next,
		"holds_and_parked", len(r.p.state.live), "instances", len(r.p.instances), "took", time.Since(began).Round(time.Millisecond))
	return r, c, nil
}

// read rebuilds a partition. The ends are known from whoever wrote them, since a broker that does not
// lead any more may tell others.
func (w *worker) read(ctx context.Context, tp kafka.TopicPartition, c checkpoint, state, storage kafka.TopicPartition) (*restorer, error) {
	served := w.p.served[tp.Topic]
	positions, err := w.admin.GroupPositions(ctx, served.storageGroup, []kafka.TopicPartition{storage})
	if err != nil {
		return nil, fmt.Errorf("watermark: %w", err)
	}
	reader, err := kafka.NewReader(w.cfg.Stream)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	watermark := positions[storage].Watermark()
	r := newRestorer(newPartition(tp, served), watermark.Number)
	ends, err := w.admin.EndOffsets(ctx, []kafka.TopicPartition{tp, state, storage})
	if err != nil {
		return nil, err
	}
	r.p.backlog = ends[tp]
	// Many changes may be of few instances, so the room is bounded by the partition's share of the overlay.
	siblings := slices.DeleteFunc(w.ownedPartitions(), func(o kafka.TopicPartition) bool { return o.Topic != tp.Topic })
	changes := max(ends[storage]-watermark.Next, int64(c.changes-watermark.Number)) //nolint:gosec // negative if an operator has set the offset
	r.reserve(min(changes, w.cfg.OverlayBytes/int64(entryOverhead*w.cfg.Workers*max(len(siblings), 1))))
	if _, err := reader.ReadUntil(ctx, state, kafka.OffsetBeginning, max(ends[state], c.stateEnd), r.stateRecord); err != nil {
		return nil, fmt.Errorf("state: %w", err)
	}
	change := func(rec kafka.Record) error {
		if rec.Number%64 == 0 {
			runtime.Gosched() // else requests for other partitions would wait 10 ms for each restore, at every step
		}
		return r.change(rec)
	}
	if _, err := reader.ReadUntil(ctx, storage, watermark.Next, max(ends[storage], c.storageEnd), change); err != nil {
		return nil, fmt.Errorf("storage: %w", err)
	}
	if r.p.changes < c.changes {
		return nil, txn.Errorf(errcode.DataLoss, "%s[%d] has %d changes, and %d were committed", storage.Topic, storage.Partition, r.p.changes, c.changes)
	}
	return r, nil
}

// journalOf returns the journal that belongs to a process partition.
func (p *Processor) journalOf(tp kafka.TopicPartition) kafka.TopicPartition {
	return kafka.TopicPartition{Topic: p.served[tp.Topic].topics.Journal, Partition: tp.Partition}
}

// claim makes sure that the worker has a journal: that of the first of its partitions. So no two
// workers want the same one, except for a moment while partitions move.
func (w *worker) claim(ctx context.Context) error {
	w.claiming.Lock()
	defer w.claiming.Unlock()
	if w.committer.Load() != nil {
		return nil
	}
	owned := w.ownedPartitions()
	if len(owned) == 0 {
		return errors.New("no partition is left")
	}
	home := owned[0]
	if i := slices.IndexFunc(owned, func(tp kafka.TopicPartition) bool { return w.p.served[tp.Topic].retired == nil }); i >= 0 {
		home = owned[i]
	}
	if err := w.prove(); err != nil {
		return err
	}
	journal, err := journal.Claim(ctx, w.cfg.Stream, w.fast, w.p.journalOf(home))
	if err != nil {
		return err
	}
	w.committer.Store(newCommitter(w.base, journal, w.fast, w.bulk))
	return nil
}

// prove returns an error unless the worker is a member of its group, so that one that was frozen does
// not get in the way of those who have its partitions now. The question is a commit of an offset that
// means nothing, of a partition of a state topic, which the group never reads: the coordinator
// compares member and generation.
func (w *worker) prove() error {
	at, owned := w.p.leaseOf(w.ownedPartitions())
	if !owned {
		return nil
	}
	return w.group.CommitOffsets(map[kafka.TopicPartition]int64{at: 0})
}

// tails are what former owners have left. Partitions that had the same owner share one.
type tails struct {
	mu sync.Mutex
	of map[tailAt]*leftTail
}

type tailAt struct {
	journal kafka.TopicPartition
	writer  uint64
	from    int64
}

// forget drops what was read, once no partition needs it.
func (t *tails) forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.of)
}

// leftTail is a tail that was sent again. last has the offsets of its last records.
type leftTail struct {
	tail *tail
	last map[kafka.TopicPartition]int64
	err  error
	done chan struct{}
}

// read ends a writer, and returns once all that its journal has from an offset on has arrived.
func (t *tails) read(ctx context.Context, w *worker, c checkpoint) (*leftTail, error) {
	at := tailAt{c.journal, c.writer, c.from}
	t.mu.Lock()
	l := t.of[at]
	if l == nil {
		if t.of == nil {
			t.of = map[tailAt]*leftTail{}
		}
		l = &leftTail{tail: newTail(c.writer), done: make(chan struct{})}
		t.of[at] = l
		w.wg.Go(func() {
			defer close(l.done)
			if l.last, l.err = w.recover(l.tail, c); l.err != nil {
				t.mu.Lock()
				delete(t.of, at) // whoever asks next tries again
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

// recover reads what a writer has left, and sends it again.
func (w *worker) recover(t *tail, c checkpoint) (map[kafka.TopicPartition]int64, error) {
	if err := w.prove(); err != nil {
		return nil, err
	}
	last, err := t.sendAgain(w.base, w.cfg.Stream, w.fast, c)
	w.cfg.Logger.Info("the effects of another owner were sent again", "journal", c.journal.Topic, "partition", c.journal.Partition,
		"changes", len(t.changes), "messages", len(t.messages), "answers", len(t.answers))
	return last, err
}

// sendAgain reads what a writer has left in its journal, which ends it, and sends that again. It
// returns the offset of the last record in each partition.
func (t *tail) sendAgain(ctx context.Context, log kafka.Config, p *kafka.Producer, c checkpoint) (map[kafka.TopicPartition]int64, error) {
	if err := journal.Read(ctx, log, p, c.journal, c.writer, c.from, t.add); err != nil {
		return nil, err
	}
	last, err := p.Deliver(ctx, slices.Concat(t.state, t.changes, t.messages)).Wait(ctx)
	if err == nil {
		for i := range t.answers { // they are not numbered, and the history wants them once
			t.answers[i].Headers = append(t.answers[i].Headers, kafka.Header{Key: kafka.Again})
		}
		_, err = p.Deliver(ctx, t.answers).Wait(ctx)
	}
	return last, err
}

// errMoved says that a later version of the platform has other partitions.
var errMoved = errors.New("the Concern has other partitions now; this processor has not heard of it yet")

// refuseForgotten returns an error if a partition without a position has effects: from
// its beginning everything would take effect once more.
func (w *worker) refuseForgotten(ctx context.Context, tp, state, storage kafka.TopicPartition) error {
	ends, err := w.admin.EndOffsets(ctx, []kafka.TopicPartition{state, storage})
	if err != nil || ends[state]+ends[storage] == 0 {
		return err
	}
	return txn.Errorf(errcode.DataLoss, "%s[%d] was processed before, but the brokers have forgotten up to where: group %s was empty for longer than their offsets.retention.minutes. "+
		"Stop the processors, set the group's offset (to the end, if everything had been processed, with kafka-consumer-groups --reset-offsets), and start them again",
		tp.Topic, tp.Partition, w.cfg.Group)
}
