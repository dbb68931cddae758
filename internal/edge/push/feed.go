package push

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"
)

// pause is between two attempts to read the log.
const pause = time.Second

// feed follows partitions, as long as there are some to follow. Its owner's state
// is guarded by its mutex, too.
type feed struct {
	log    Log
	logger *slog.Logger
	// take is told of a record, and moved that partitions may be others now, which is
	// also said where they are not. mu is held.
	take  func(Record)
	moved func()

	ctx  context.Context //nolint:containedctx // of the goroutine
	stop context.CancelFunc
	runs sync.WaitGroup

	mu      sync.Mutex
	next    map[Partition]int64
	again   context.CancelFunc // makes the goroutine look at next; nil: there is none
	changed bool               // next, since it looked
}

func newFeed(log Log, logger *slog.Logger) *feed {
	f := &feed{log: log, logger: logger, next: map[Partition]int64{}}
	f.ctx, f.stop = context.WithCancel(context.Background())
	return f
}

// close ends the goroutine.
func (f *feed) close() {
	f.stop()
	f.runs.Wait()
}

// kick makes the goroutine go by next. mu is held.
func (f *feed) kick() {
	switch {
	case f.again != nil:
		f.changed = true
		f.again()
	case len(f.next) > 0 && f.ctx.Err() == nil:
		f.again = func() {}
		f.runs.Go(f.run)
	}
}

func (f *feed) run() {
	for {
		f.mu.Lock()
		if len(f.next) == 0 || f.ctx.Err() != nil {
			f.again = nil
			f.mu.Unlock()
			return
		}
		// In this order: what moves after layout is read ends Follow, and all that moved
		// before, moved sees.
		layout := f.log.Layout()
		f.moved()
		from := maps.Clone(f.next)
		ctx, cancel := context.WithCancel(f.ctx)
		f.again, f.changed = cancel, false
		f.mu.Unlock()

		err := f.log.Follow(ctx, layout, from, f.records)
		cancel()
		f.mu.Lock()
		interrupted := f.changed
		f.mu.Unlock()
		if err != nil && !interrupted && f.ctx.Err() == nil {
			f.logger.Warn("the log of pushed events is away; trying again", "error", err)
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

// Partition is one of the log.
type Partition struct {
	Topic string
	Index int32
}

// Record is a committed record of the log. Nobody changes it.
type Record struct {
	Partition
	Offset int64
	// Next is the offset to go on from, which is Offset if others follow that share it.
	Next int64
	// Number is that of a change: of one instance the highest is the newest, and a
	// record may come again, or late. 0 where changes are not numbered.
	Number uint64
	Time   time.Time
	Key    []byte
	Value  []byte
}

// Log is where everything comes from. Its methods are safe for concurrent use.
type Log interface {
	// Transactions returns the partitions that tell of transactions: those of
	// process topics, and those of the response topic.
	Transactions() (process, responses []Partition)
	// Changes returns the partition that has the changes of an instance. An unknown
	// Concern is a txn.Error.
	Changes(concern, key string) (Partition, error)
	// Since returns where the records begin that are not older than at.
	Since(ctx context.Context, list []Partition, at time.Time) (map[Partition]int64, error)
	// Bounds returns the first offset that each partition has, and where it ends.
	Bounds(ctx context.Context, list []Partition) (first, end map[Partition]int64, err error)
	// Read gives fn the records from one offset of each partition to another, in
	// order within a partition.
	Read(ctx context.Context, from, until map[Partition]int64, fn func([]Record) error) error
	// Layout returns something that can be compared. It is another thing once
	// Transactions or Changes have another answer.
	Layout() any
	// Follow gives fn the records from the offsets on, as they come, until ctx ends
	// or fn fails. It returns early, without an error, when Layout is not the given one
	// any more, or was not when it began.
	Follow(ctx context.Context, layout any, from map[Partition]int64, fn func([]Record) error) error
}
