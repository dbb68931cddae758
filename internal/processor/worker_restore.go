package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// restore starts to take a partition over, which stays paused until adopt takes
// it in. It is called on the worker's goroutine.
func (w *worker) restore(tp record.TopicPartition) {
	w.p.mirrors.close(tp)
	w.stopCalls(tp)
	delete(w.calls, tp)
	w.cancelRestore(tp)
	if w.isPaused(tp) || w.stopped[tp] {
		return
	}
	ctx, cancel := context.WithCancel(w.base)
	w.restoring[tp] = cancel
	w.wg.Add(1)
	go func() {
		defer w.wg.Done()
		defer w.stalls.clear(tp, stallRestoreFailing, stallDataLoss)
		for attempt := 0; ; attempt++ {
			r, c, err := w.takeOver(ctx, tp)
			switch {
			case err == nil:
				select {
				case w.restored <- restoredPartition{ctx, tp, r, c}:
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

// takeOver follows section "Taking over a partition" of docs/design.md up to the bid, which adopt places.
// It returns the restored partition and the previous owner's checkpoint, advanced to the end of its journal.
func (w *worker) takeOver(ctx context.Context, tp record.TopicPartition) (*engine.Restorer, engine.Checkpoint, error) {
	began := time.Now()
	served := w.p.served[tp.Topic]
	storage := record.TopicPartition{Topic: served.Topics.Storage, Partition: tp.Partition}
	state := w.p.stateOf(tp)
	r := engine.NewRestorer(tp, served)
	reader, err := kafka.NewReader(w.cfg.Stream)
	if err != nil {
		return nil, engine.Checkpoint{}, err
	}
	defer reader.Close()
	logs := []record.TopicPartition{tp, state}
	if served.Retired == nil {
		logs = append(logs, storage)
	}
	var ends map[record.TopicPartition]int64
	readState := func() (err error) {
		if ends, err = w.admin.EndOffsets(ctx, logs); err == nil {
			_, err = reader.ReadUntil(ctx, state, cmp.Or(r.StateOffset(), kafka.OffsetBeginning), ends[state], r.AddState)
		}
		return err
	}
	if err := readState(); err != nil {
		return nil, engine.Checkpoint{}, fmt.Errorf("state: %w", err)
	}
	c := r.Checkpoint()
	if err := w.checkGenerations(ctx, c); err != nil {
		return nil, c, err
	}
	if old := served.Retired; old != nil && int(tp.Partition) < len(old.Ends) {
		c.Next = max(c.Next, old.Ends[tp.Partition])
	}
	if c.Writer != 0 {
		left, err := w.tails.read(ctx, w, c)
		if err != nil {
			return nil, c, fmt.Errorf("replay the journal of the previous owner: %w", err)
		}
		c = c.Follow(tp, storage, left.tail, left.last)
		if err := readState(); err != nil {
			return nil, c, fmt.Errorf("state: %w", err)
		}
	}
	if r.Checkpoint().Epoch != c.Epoch {
		return nil, c, fmt.Errorf("another worker has begun epoch %d", r.Checkpoint().Epoch)
	}
	lows, err := w.admin.LowWatermarks(ctx, []record.TopicPartition{tp})
	if err == nil {
		err = c.CheckRetained(tp, lows[tp], ends[tp], ends[state]+ends[storage] > 0)
	}
	if err == nil && served.Retired == nil {
		err = r.CheckState(ends[state])
	}
	if err == nil {
		err = w.claim(ctx)
	}
	if err == nil && served.Retired == nil {
		r.SetBacklog(ends[tp])
		// The checkpoint knows the end even if a former leader has answered.
		err = w.readChanges(ctx, reader, r, c, tp, storage, max(ends[storage], c.StorageEnd))
	}
	if err != nil {
		return nil, c, err
	}
	records, instances := r.Size()
	w.cfg.Logger.Info("partition restored", "topic", tp.Topic, "partition", tp.Partition, "offset", c.Next,
		"state_records", records, "instances", instances, "took", time.Since(began).Round(time.Millisecond))
	return r, c, nil
}

// applied returns how far the primary target has applied a storage partition that is not empty. The storage
// group knows a lower bound, unless its offset has expired or was reset; then the database is asked.
func (w *worker) applied(ctx context.Context, served Served, storage record.TopicPartition) (record.AppliedOffset, error) {
	positions, err := w.admin.GroupPositions(ctx, served.StorageGroup, []record.TopicPartition{storage})
	if at := positions[storage]; err != nil || at.IsGenuine() || served.Applied == nil {
		return at.AppliedOffset(), err
	}
	ask, cancel := context.WithTimeout(ctx, w.cfg.LoadTimeout)
	defer cancel()
	mark, dbErr := served.Applied(ask, storage.Partition)
	if dbErr == nil {
		return mark, nil
	}
	lows, err := w.admin.LowWatermarks(ctx, []record.TopicPartition{storage})
	if err != nil || lows[storage] == 0 { // all changes are still in the log
		return record.AppliedOffset{}, err
	}
	return record.AppliedOffset{}, txn.Errorf(errcode.Unavailable, "the offset of group %s in %s[%d] has expired or was reset; the partition waits for the primary database: %w",
		served.StorageGroup, storage.Topic, storage.Partition, dbErr)
}

// readChanges gives r the changes that the primary target does not have yet, up to the offset end.
func (w *worker) readChanges(ctx context.Context, reader *kafka.Reader, r *engine.Restorer, c engine.Checkpoint, tp, storage record.TopicPartition, end int64) (err error) {
	var watermark record.AppliedOffset
	if end > 0 {
		if watermark, err = w.applied(ctx, w.p.storage[tp.Topic], storage); err != nil {
			return fmt.Errorf("applied offset: %w", err)
		}
	}
	r.SetApplied(watermark.Number)
	// Many changes may be of few instances, so the room is bounded by the partition's share of the overlay.
	siblings := slices.DeleteFunc(w.ownedPartitions(), func(o record.TopicPartition) bool { return o.Topic != tp.Topic })
	changes := max(end-watermark.Next, int64(c.Changes-watermark.Number)) //nolint:gosec // negative if the checkpoint is out of date
	r.Reserve(min(changes, w.cfg.OverlayBytes/int64(cache.EntryOverhead*w.cfg.Workers*max(len(siblings), 1))))
	change := func(rec record.Record) error {
		if rec.Sequence%64 == 0 {
			runtime.Gosched() // else requests for other partitions would wait 10 ms for each restore, at every step
		}
		return r.AddChange(rec)
	}
	if _, err := reader.ReadUntil(ctx, storage, watermark.Next, end, change); err != nil {
		return fmt.Errorf("storage: %w", err)
	}
	return r.CheckChanges(c.Changes)
}

// journalOf returns the journal that belongs to a process partition.
func (p *Processor) journalOf(tp record.TopicPartition) record.TopicPartition {
	return record.TopicPartition{Topic: p.served[tp.Topic].Topics.Journal, Partition: tp.Partition}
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
	if i := slices.IndexFunc(owned, func(tp record.TopicPartition) bool { return w.p.served[tp.Topic].Retired == nil }); i >= 0 {
		home = owned[i]
	}
	if err := w.prove(); err != nil {
		return err
	}
	journal, err := journal.Acquire(ctx, w.cfg.Stream, w.fast, w.p.journalOf(home))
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
	return w.group.CommitOffsets(map[record.TopicPartition]int64{at: 0})
}

// tails are what former owners have left. Partitions that had the same owner share one.
type tails struct {
	mu sync.Mutex
	of map[engine.JournalPosition]*leftTail
}

// forget drops what was read, once no partition needs it.
func (t *tails) forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.of)
}

// leftTail is a tail that was sent again. last has the offsets of its last records.
type leftTail struct {
	tail *engine.Tail
	last map[record.TopicPartition]int64
	err  error
	done chan struct{}
}

// read ends a writer, and returns once all that its journal has from an offset on has arrived.
func (t *tails) read(ctx context.Context, w *worker, c engine.Checkpoint) (*leftTail, error) {
	at := c.TailStart()
	t.mu.Lock()
	l := t.of[at]
	if l == nil {
		if t.of == nil {
			t.of = map[engine.JournalPosition]*leftTail{}
		}
		l = &leftTail{tail: engine.NewTail(c.From), done: make(chan struct{})}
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
func (w *worker) recover(t *engine.Tail, c engine.Checkpoint) (map[record.TopicPartition]int64, error) {
	if err := w.prove(); err != nil {
		return nil, err
	}
	last, err := sendAgain(w.base, t, w.cfg.Stream, w.fast, c)
	w.cfg.Logger.Info("the effects of another owner were sent again", "journal", c.Journal.Topic, "partition", c.Journal.Partition,
		"changes", len(t.Changes), "messages", len(t.Messages), "responses", len(t.Responses))
	return last, err
}

// sendAgain reads what a writer has left in its journal, which ends it, and sends that again. It
// returns the offset of the last record in each partition.
func sendAgain(ctx context.Context, t *engine.Tail, log kafka.Config, p *kafka.Producer, c engine.Checkpoint) (map[record.TopicPartition]int64, error) {
	if err := journal.Read(ctx, log, p, c.Journal, c.Writer, c.From, t.Add); err != nil {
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

// checkGenerations returns an error if a repartitioning has replaced the worker's topics, or if
// the one that c names could still do so.
func (w *worker) checkGenerations(ctx context.Context, c engine.Checkpoint) error {
	if c.Announcement == 0 {
		return nil
	}
	outdated, err := w.cfg.Outdated(ctx, c.Announcement)
	if err != nil {
		return fmt.Errorf("decide the last repartitioning: %w", err)
	}
	if outdated {
		return errOutdated
	}
	return nil
}

var errOutdated = errors.New("the number of partitions has changed, and this processor has not loaded the new version yet")
