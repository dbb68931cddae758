package live

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/semaphore"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// trimInterval is the interval at which a feed drops the changes that the database has applied.
	trimInterval = 500 * time.Millisecond
	// loadTimeout bounds each query of the database, and the wait for the log after it.
	loadTimeout = 15 * time.Second
	// pausePerList is the pause after a list has sent an instance, for each other list that contains the instance.
	pausePerList = 500 * time.Microsecond
	// maxPause limits that pause.
	maxPause = time.Second
	// turnsPerUser is the number of an end user's lists that may be waiting for a feed, or loading, at the same time.
	turnsPerUser = 4
)

// feed follows one generation of a Concern's storage topic, and keeps its lists up to date. It has two goroutines:
// run loads new lists and trims the tail, and follow reads the log.
type feed struct {
	hub         *Hub
	concern     *rkcyv1.ConcernConfig
	topic       string
	newInstance func() proto.Message

	ctx context.Context //nolint:containedctx // it sets the lifetime of the feed
	// end stops the feed. Its lists fail with the given error.
	end context.CancelCauseFunc
	// waiting passes new lists to run.
	waiting chan *list
	// turns keeps an end user who starts many lists from filling the queue of waiting lists.
	turns semaphore.Keyed[txn.Caller]
	// progress is signaled after each batch of records.
	progress chan struct{}

	// users counts the subscriptions, and lastUsed is when one last ended. The hub's mutex guards both.
	users    int
	lastUsed time.Time

	// mu guards the fields below, and the state of the lists.
	mu      sync.Mutex
	cursors []cursor // by partition
	tail    tail
	index   index
}

// cursor is the reader's position in a partition.
type cursor struct {
	// next is the offset of the next record.
	next  int64
	order record.Sequence
}

// row is a state of an instance. It is immutable, and shared among lists.
type row struct {
	key     string
	version uint64
	// message is nil if the instance was deleted.
	message proto.Message
	// size is the size of the encoded message in bytes.
	size int
}

func newFeed(h *Hub, c *rkcyv1.ConcernConfig, topic string, newInstance func() proto.Message) *feed {
	f := &feed{
		hub: h, concern: c, topic: topic, newInstance: newInstance, waiting: make(chan *list), progress: make(chan struct{}, 1),
		cursors: make([]cursor, c.GetPartitions()), tail: newTail(c.GetPartitions(), h.cfg.TailBytes), index: newIndex(),
		turns: semaphore.Keyed[txn.Caller]{Slots: turnsPerUser},
	}
	f.ctx, f.end = context.WithCancelCause(context.Background())
	return f
}

// run starts the reader at the database's applied offsets, and loads new lists until the feed ends.
func (f *feed) run() error {
	at, err := f.position()
	if err != nil {
		return err
	}
	for p, applied := range f.applied(at) { // no list has been admitted yet, so mu is not needed
		f.cursors[p].next, f.tail.floor[p] = applied.Next, applied.Number
		f.cursors[p].order.Begin(applied.Number)
	}
	f.hub.running.Go(func() { f.end(f.follow()) })
	tick := time.NewTicker(trimInterval)
	defer tick.Stop()
	for f.ctx.Err() == nil {
		config, changed := f.hub.cfg.Published()
		if _, topic, err := f.hub.cfg.Storage(config, f.concern.GetName()); err != nil || topic != f.topic {
			return f.errRepartitioned()
		}
		select {
		case l := <-f.waiting:
			f.load(l)
		case <-tick.C:
			f.trim()
			f.hub.endIfIdle(f)
		case <-changed:
		case <-f.ctx.Done():
		}
	}
	return nil
}

func (f *feed) errRepartitioned() error {
	return txn.Errorf(errcode.Unavailable, "%s has been repartitioned; resume the list", f.concern.GetName())
}

func (f *feed) position() (storage.Position, error) {
	ctx, cancel := context.WithTimeout(f.ctx, loadTimeout)
	defer cancel()
	at, err := f.hub.cfg.Database.Position(ctx)
	if err != nil {
		return at, txn.Errorf(errcode.Unavailable, "the database is not responding; try again: %w", err)
	}
	return at, nil
}

// applied returns a database's applied offsets in the feed's topic, by partition.
func (f *feed) applied(at storage.Position) []storage.AppliedOffset {
	out := make([]storage.AppliedOffset, f.concern.GetPartitions())
	for p := range f.concern.GetPartitions() {
		out[p] = at.Applied[storage.Partition{Concern: f.concern.GetName(), Generation: f.concern.GetGeneration(), Partition: p}]
	}
	return out
}

// trim drops the changes that the database has applied. It must not run while lists are being loaded, because their
// snapshots may lack those changes.
func (f *feed) trim() {
	f.mu.Lock()
	empty := len(f.tail.changes) == 0
	f.mu.Unlock()
	if empty {
		return
	}
	if at, err := f.position(); err == nil { // running lists do not need the database
		f.mu.Lock()
		defer f.mu.Unlock()
		f.tail.trim(f.applied(at))
	}
}

// follow reads the log until the feed ends.
func (f *feed) follow() error {
	for f.ctx.Err() == nil {
		from := txnlog.Offsets{}
		for p := range f.concern.GetPartitions() {
			from[record.TopicPartition{Topic: f.topic, Partition: p}] = f.cursors[p].next // only this goroutine changes it
		}
		if err := f.hub.log.Follow(f.ctx, f.hub.log.Layout(), from, f.records); err != nil {
			return txn.Errorf(errcode.Unavailable, "cannot follow the changes of %s; resume the list: %w", f.concern.GetName(), err)
		}
	}
	return nil
}

// records passes the last change of each instance in a batch to the tail and the lists. It takes the lock only once.
// Otherwise a busy edge would send each change to all its clients before it read the next, and never catch up.
func (f *feed) records(batch []record.Record) error {
	cursors := slices.Clone(f.cursors) // only this goroutine changes them
	var changes []change
	last := map[string]*row{}
	for i := range batch {
		r := &batch[i]
		changed, err := f.take(&cursors[r.Partition], r)
		if err != nil {
			return fmt.Errorf("record %d of partition %d: %w", r.Offset, r.Partition, err)
		}
		if changed != nil {
			changes, last[changed.key] = append(changes, change{changed, r.Partition, r.Sequence}), changed
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cursors = cursors
	for _, c := range changes {
		if last[c.key] == c.row {
			f.tail.add(c)
			f.index.dispatch(c.row)
		}
	}
	signal(f.progress)
	return nil
}

// take advances a cursor past a record. It returns nil if the record is not a new change of an instance.
func (f *feed) take(c *cursor, r *record.Record) (*row, error) {
	if r.Offset != c.next {
		return nil, fmt.Errorf("expected offset %d; records were deleted before they could be read, or the log was truncated", c.next)
	}
	c.next = r.Next()
	if !c.order.Take(r) { // r is a duplicate, or has overtaken a missing change and will be sent again
		return nil, nil //nolint:nilnil // nil means that there is no change
	}
	m, err := wire.Change(r.Value)
	if err != nil || m.GetKey() == "" { // internal records have no key
		return nil, err
	}
	return f.decode(strings.Clone(m.GetKey()), m.GetAfter())
}

func (f *feed) decode(key string, instance *rkcyv1.Instance) (*row, error) {
	r := &row{key: key, version: instance.GetVersion(), size: len(instance.GetValue())}
	if r.version == 0 {
		return r, nil
	}
	r.message = f.newInstance()
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(instance.GetValue(), r.message); err != nil {
		return nil, txn.Errorf(errcode.Internal, "%s %q cannot be decoded: %w", f.concern.GetName(), key, err)
	}
	return r, nil
}

// open waits until a list has been loaded, and returns its rows. The caller must call leave, even if open fails.
func (f *feed) open(ctx context.Context, l *list) ([]update, error) {
	queued, cancel := context.WithTimeoutCause(ctx, admitTimeout, txn.Errorf(errcode.Unavailable, "the list has waited %v for the database; try again", admitTimeout))
	defer cancel()
	if l.caller.EndUser {
		release, err := f.turns.Acquire(queued, l.caller) // if the feed ends, the lists that have a turn release it
		if err != nil {
			return nil, err
		}
		defer release()
	}
	select {
	case f.waiting <- l:
	case <-f.ctx.Done():
		return nil, context.Cause(f.ctx)
	case <-queued.Done():
		return nil, context.Cause(queued)
	}
	rows, _, err := f.next(ctx, l, Heartbeat{})
	return rows, err
}

// next waits for a list's unsent updates, and returns them with the time to wait before the next call. The first
// call returns all rows. If a heartbeat is due first, next sends it and returns no updates.
func (f *feed) next(ctx context.Context, l *list, beat Heartbeat) (updates []update, pause time.Duration, err error) {
	select {
	case <-l.wake:
	case <-beat.Due:
		return nil, 0, beat.Send()
	case <-f.ctx.Done():
		return nil, 0, context.Cause(f.ctx)
	case <-ctx.Done():
		return nil, 0, context.Cause(ctx)
	}
	f.mu.Lock()
	pending, err, others := l.pending, l.err, f.index.others(l)
	l.pending = nil
	f.mu.Unlock()
	return inOrder(pending), min(time.Duration(others)*pausePerList, maxPause), err
}

func (f *feed) leave(l *list) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.index.end(l, context.Canceled)
}

// signal wakes the receiver of a channel of capacity 1, without blocking.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
