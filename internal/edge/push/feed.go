package push

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"
)

// pause is the delay before retrying a failed read of the log.
const pause = time.Second

// feed tails a set of partitions on a goroutine that runs while the set is not empty. Its mutex
// also guards the state of the type that embeds it.
type feed struct {
	log    Log
	logger *slog.Logger
	// take is called for each record, with mu held.
	take func(Record)
	// moved is called, with mu held, whenever the partition layout may have changed.
	moved func()

	ctx  context.Context //nolint:containedctx // the goroutine's lifetime
	stop context.CancelFunc
	runs sync.WaitGroup

	mu        sync.Mutex
	next      map[Partition]int64
	interrupt context.CancelFunc // makes the goroutine reread next; nil if no goroutine is running
	changed   bool               // next has changed since the goroutine read it
}

func newFeed(log Log, logger *slog.Logger) *feed {
	f := &feed{log: log, logger: logger, next: map[Partition]int64{}}
	f.ctx, f.stop = context.WithCancel(context.Background())
	return f
}

// close stops the goroutine and waits for it.
func (f *feed) close() {
	f.stop()
	f.runs.Wait()
}

// kick starts or interrupts the goroutine so that it picks up changes to next. mu must be held.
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
		// Read the layout first: a later change makes Follow return, and moved sees every earlier
		// change.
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

func (f *feed) records(batch []Record) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range batch {
		if next, ok := f.next[r.Partition]; ok && r.Offset >= next {
			f.next[r.Partition] = r.Next
			f.take(r)
		}
	}
	return nil
}

// Partition identifies a partition of the log.
type Partition struct {
	Topic string
	Index int32
}

// Record is a committed log record. It must not be modified.
type Record struct {
	Partition
	Offset int64
	// Next is the offset at which to resume reading. It equals Offset if more records with the same
	// offset follow.
	Next int64
	// Number is the sequence number of a change, or 0 if changes are not numbered. Records may be
	// duplicated or arrive late; an instance's newest change has the highest number.
	Number uint64
	Time   time.Time
	Key    []byte
	Value  []byte
}

// Log is the source of all events. Its methods must be safe for concurrent use.
type Log interface {
	// Transactions returns the partitions of the process topics and of the response topic.
	Transactions() (process, responses []Partition)
	// Changes returns the partition that holds an instance's changes. It returns a txn.Error for an
	// unknown Concern.
	Changes(concern, key string) (Partition, error)
	// Since returns, for each partition, the offset of the first record written at or after at.
	Since(ctx context.Context, list []Partition, at time.Time) (map[Partition]int64, error)
	// Bounds returns the first available offset and the end offset of each partition.
	Bounds(ctx context.Context, list []Partition) (first, end map[Partition]int64, err error)
	// Read calls fn with the records of each partition between the offsets from and until, in order
	// within each partition.
	Read(ctx context.Context, from, until map[Partition]int64, fn func([]Record) error) error
	// Layout returns a comparable token that changes whenever the results of Transactions or
	// Changes do.
	Layout() any
	// Follow calls fn with records as they arrive, starting at the given offsets, until ctx is done
	// or fn fails. It returns nil as soon as the current Layout differs from layout, which may be
	// immediately.
	Follow(ctx context.Context, layout any, from map[Partition]int64, fn func([]Record) error) error
}
