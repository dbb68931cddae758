package push

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
)

// pause is the delay before retrying a failed read of the log.
const pause = time.Second

// feed tails a set of partitions on a goroutine that runs while the set is not empty. Its mutex
// also guards the state of the type that embeds it.
type feed struct {
	log    Log
	logger *slog.Logger
	// take is called for each record, with mu held.
	take func(*record.Record)
	// moved is called, with mu held, whenever the partition layout may have changed.
	moved func()

	ctx  context.Context //nolint:containedctx // this context sets the goroutine's lifetime
	stop context.CancelFunc
	runs sync.WaitGroup

	mu        sync.Mutex
	next      txnlog.Offsets
	interrupt context.CancelFunc // makes the goroutine reread f.next; nil if no goroutine is running
	changed   bool               // f.next has changed since the goroutine read it
}

func newFeed(log Log, logger *slog.Logger) *feed {
	f := &feed{log: log, logger: logger, next: txnlog.Offsets{}}
	f.ctx, f.stop = context.WithCancel(context.Background())
	return f
}

// close stops the goroutine and waits for it.
func (f *feed) close() {
	f.stop()
	f.runs.Wait()
}

// kick starts or interrupts the goroutine so that it picks up changes to f.next, the set of
// partitions to read. mu must be held.
func (f *feed) kick() {
	switch {
	case f.interrupt != nil:
		f.changed = true
		f.interrupt()
	case len(f.next) > 0 && f.ctx.Err() == nil:
		f.interrupt = func() {}
		f.runs.Go(f.run)
	}
}

func (f *feed) run() {
	for {
		f.mu.Lock()
		if len(f.next) == 0 || f.ctx.Err() != nil {
			f.interrupt = nil
			f.mu.Unlock()
			return
		}
		// Get the layout (the current topics and partition counts) before calling f.moved, so that no
		// repartitioning is missed: f.moved sees every earlier layout change, and any later one makes Follow
		// return.
		layout := f.log.Layout()
		f.moved()
		from := maps.Clone(f.next)
		ctx, cancel := context.WithCancel(f.ctx)
		f.interrupt, f.changed = cancel, false
		f.mu.Unlock()

		err := f.log.Follow(ctx, layout, from, f.records)
		cancel()
		f.mu.Lock()
		interrupted := f.changed
		f.mu.Unlock()
		if err != nil && !interrupted && f.ctx.Err() == nil {
			f.logger.Warn("cannot read the log for push events; retrying", "error", err)
			select {
			case <-f.ctx.Done():
			case <-time.After(pause):
			}
		}
	}
}

func (f *feed) records(batch []record.Record) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range batch {
		r := &batch[i]
		tp := txnlog.LocationOf(r).TopicPartition
		if next, ok := f.next[tp]; ok && r.Offset >= next {
			f.next[tp] = r.Next()
			f.take(r)
		}
	}
	return nil
}

// Log is the source of all events. Its methods must be safe for concurrent use.
type Log interface {
	txnlog.Log
	// Changes returns the partition that holds an instance's changes. It returns a txn.Error for an
	// unknown Concern. Its result changes only together with the Layout.
	Changes(concern, key string) (record.TopicPartition, error)
}
