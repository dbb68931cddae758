package live

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/semaphore"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// trimInterval is the interval at which a tracker drops the changes that the database has applied.
	trimInterval = 500 * time.Millisecond
	// loadTimeout bounds each query of the database, and the wait for the log after it.
	loadTimeout = 15 * time.Second
	// pausePerList is the pause after a list has sent an instance, for each other list that contains the instance.
	pausePerList = 500 * time.Microsecond
	// maxPause limits that pause.
	maxPause = time.Second
	// turnsPerUser is the number of an end user's lists that may be waiting for a tracker, or loading, at the same time.
	turnsPerUser = 4
)

// tracker keeps the lists of one generation of a Concern up to date. It has two goroutines: run loads new lists and
// trims the tail, and the other follows the change feed.
type tracker struct {
	hub         *Hub
	concern     *rkcyv1.ConcernConfig
	topic       string
	newInstance func() proto.Message
	// feed is set by run, before any list is loaded.
	feed *changefeed.Feed

	ctx context.Context //nolint:containedctx // it sets the lifetime of the tracker
	// end stops the tracker. Its lists fail with the given error.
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

// cursor is the tracker's position in a partition.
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

func newTracker(h *Hub, c *rkcyv1.ConcernConfig, topic string, newInstance func() proto.Message) *tracker {
	t := &tracker{
		hub: h, concern: c, topic: topic, newInstance: newInstance, waiting: make(chan *list), progress: make(chan struct{}, 1),
		cursors: make([]cursor, c.GetPartitions()), tail: newTail(c.GetPartitions(), h.cfg.TailBytes), index: newIndex(),
		turns: semaphore.Keyed[txn.Caller]{Permits: turnsPerUser},
	}
	t.ctx, t.end = context.WithCancelCause(context.Background())
	return t
}

// run follows the feed from the database's applied offsets on, and loads new lists until the tracker ends.
func (t *tracker) run() error {
	at, err := t.position()
	if err != nil {
		return err
	}
	if t.feed, err = t.hub.feeds.Acquire(t.ctx, t.topic); err != nil {
		return t.errFollow(err)
	}
	defer t.feed.Release()
	from := txnlog.Offsets{}
	for p, applied := range t.applied(at) { // no list has been admitted yet, so mu is not needed
		t.cursors[p].next, t.tail.floor[p] = applied.Next, applied.Number
		t.cursors[p].order.Begin(applied.Number)
		from[record.TopicPartition{Topic: t.topic, Partition: int32(p)}] = applied.Next //nolint:gosec // partition counts are int32
	}
	t.hub.running.Go(func() { t.end(t.errFollow(t.feed.Follow(t.ctx, from, t.records))) })
	tick := time.NewTicker(trimInterval)
	defer tick.Stop()
	for t.ctx.Err() == nil {
		select {
		case l := <-t.waiting:
			t.load(l)
		case <-tick.C:
			t.trim()
			t.hub.endIfIdle(t)
		case <-t.ctx.Done():
		}
	}
	return nil
}

func (t *tracker) errFollow(err error) error {
	if errors.Is(err, changefeed.ErrMoved) { // not wrapped, or the gateway would withhold it and log it as a failure
		return txn.Errorf(errcode.Unavailable, "%s has been repartitioned; resume the list", t.concern.GetName())
	}
	return txn.Errorf(errcode.Unavailable, "cannot follow the changes of %s; resume the list: %w", t.concern.GetName(), err)
}

func (t *tracker) position() (storage.Position, error) {
	ctx, cancel := context.WithTimeout(t.ctx, loadTimeout)
	defer cancel()
	at, err := t.hub.cfg.Database.Position(ctx)
	if err != nil {
		return at, txn.Errorf(errcode.Unavailable, "the database is not responding; try again: %w", err)
	}
	return at, nil
}

// applied returns a database's applied offsets in the tracker's topic, by partition.
func (t *tracker) applied(at storage.Position) []storage.AppliedOffset {
	out := make([]storage.AppliedOffset, t.concern.GetPartitions())
	for p := range t.concern.GetPartitions() {
		out[p] = at.Applied[storage.Partition{Concern: t.concern.GetName(), Generation: t.concern.GetGeneration(), Partition: p}]
	}
	return out
}

// trim drops the changes that the database has applied. It must not run while lists are being loaded, because their
// snapshots may lack those changes.
func (t *tracker) trim() {
	t.mu.Lock()
	empty := len(t.tail.changes) == 0
	t.mu.Unlock()
	if empty {
		return
	}
	if at, err := t.position(); err == nil { // running lists do not need the database
		t.mu.Lock()
		defer t.mu.Unlock()
		t.tail.trim(t.applied(at))
	}
}

// records passes the last change of each instance in a batch to the tail and the lists. It takes the lock only once.
// Otherwise a busy edge would send each change to all its clients before it read the next, and never catch up.
func (t *tracker) records(batch []*record.Record) error {
	cursors := slices.Clone(t.cursors) // only this method changes them, and its calls do not overlap
	var changes []change
	last := map[string]*row{}
	for _, r := range batch {
		changed, err := t.take(&cursors[r.Partition], r)
		if err != nil {
			return fmt.Errorf("record %d of partition %d: %w", r.Offset, r.Partition, err)
		}
		if changed != nil {
			changes, last[changed.key] = append(changes, change{changed, r.Partition, r.Sequence}), changed
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cursors = cursors
	for _, c := range changes {
		if last[c.key] == c.row {
			t.tail.add(c)
			t.index.dispatch(c.row)
		}
	}
	signal(t.progress)
	return nil
}

// take advances a cursor past a record. It returns nil if the record is not a new change of an instance.
func (t *tracker) take(c *cursor, r *record.Record) (*row, error) {
	c.next = r.Next()
	if !c.order.Take(r) { // r is a duplicate, or has overtaken a missing change and will be sent again
		return nil, nil //nolint:nilnil // nil means that there is no change
	}
	m, err := record.DecodeChange(r.Value)
	if err != nil || m.GetKey() == "" { // internal records have no key
		return nil, err
	}
	return t.decode(m.GetKey(), m.GetAfter())
}

func (t *tracker) decode(key string, instance *rkcyv1.Instance) (*row, error) {
	r := &row{key: key, version: instance.GetVersion(), size: len(instance.GetValue())}
	if r.version == 0 {
		return r, nil
	}
	r.message = t.newInstance()
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(instance.GetValue(), r.message); err != nil {
		return nil, txn.Errorf(errcode.Internal, "%s %q cannot be decoded: %w", t.concern.GetName(), key, err)
	}
	return r, nil
}

// open waits until a list has been loaded, and returns its rows. The caller must call leave, even if open fails.
func (t *tracker) open(ctx context.Context, l *list) ([]update, error) {
	queued, cancel := context.WithTimeoutCause(ctx, admitTimeout, txn.Errorf(errcode.Unavailable, "the list has waited %v for the database; try again", admitTimeout))
	defer cancel()
	if l.caller.EndUser {
		release, err := t.turns.Acquire(queued, l.caller) // if the tracker ends, the lists that have a turn release it
		if err != nil {
			return nil, err
		}
		defer release()
	}
	select {
	case t.waiting <- l:
	case <-t.ctx.Done():
		return nil, context.Cause(t.ctx)
	case <-queued.Done():
		return nil, context.Cause(queued)
	}
	rows, _, err := t.next(ctx, l, Heartbeat{})
	return rows, err
}

// next waits for a list's unsent updates, and returns them with the time to wait before the next call. The first
// call returns all rows. If a heartbeat is due first, next sends it and returns no updates.
func (t *tracker) next(ctx context.Context, l *list, beat Heartbeat) (updates []update, pause time.Duration, err error) {
	select {
	case <-l.wake:
	case <-beat.Due:
		return nil, 0, beat.Send()
	case <-t.ctx.Done():
		return nil, 0, context.Cause(t.ctx)
	case <-ctx.Done():
		return nil, 0, context.Cause(ctx)
	}
	t.mu.Lock()
	pending, err, others := l.pending, l.err, t.index.others(l)
	l.pending = nil
	t.mu.Unlock()
	return inOrder(pending), min(time.Duration(others)*pausePerList, maxPause), err
}

func (t *tracker) leave(l *list) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.index.end(l, context.Canceled)
}

// signal wakes the receiver of a channel of capacity 1, without blocking.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
