package livelist

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// trimInterval is the interval at which a tracker drops the changes that the database has applied.
	trimInterval = 500 * time.Millisecond
	// loadTimeout bounds each query of the database, and each wait for the log.
	loadTimeout = 15 * time.Second
	// minCharge is the least that a subscriber pays at once, so that charging takes far less time than the work.
	minCharge = time.Millisecond
)

// tracker keeps the windows of one generation of a Concern up to date. Its goroutine, run, trims the tail. Two others
// follow the changes and the cut reports, and each load has one.
type tracker struct {
	hub         *Hub
	concern     *rkcyv1.ConcernConfig
	topic       string
	newInstance func() proto.Message

	ctx context.Context //nolint:containedctx // it sets the lifetime of the tracker
	// end stops the tracker. Its lists fail with the given error.
	end context.CancelCauseFunc
	// started is closed once run has set changes, reports, cuts and the tail's floor.
	started chan struct{}
	changes *changefeed.Feed
	reports *changefeed.Feed
	// lastReport finds the end of the cut topic.
	lastReport lookup
	// queries has a permit for each running load. trim takes all of them.
	queries *semaphore.Weighted
	loads   sync.WaitGroup

	// users counts the subscriptions, and lastUsed is when one last ended. The hub's mutex guards both.
	users    int
	lastUsed time.Time

	// mu guards the fields below, and the entries of the windows.
	mu   sync.Mutex
	cuts *cutter
	// progress is closed and replaced after each cut.
	progress chan struct{}
	tail     tail
	windows  map[query]*window
	index    index
}

// row is a state of an instance. It is immutable, and shared among windows.
type row struct {
	key     string
	version uint64
	// message is nil if the instance was deleted.
	message proto.Message
	// fields is message as filters and sort orders read it. Once the row is shared, the tracker's mutex guards it.
	fields pgtype.Frozen
	// size is the size of the encoded message in bytes.
	size int
}

func newTracker(h *Hub, c *rkcyv1.ConcernConfig, topic string, newInstance func() proto.Message) *tracker {
	t := &tracker{
		hub: h, concern: c, topic: topic, newInstance: newInstance, started: make(chan struct{}), progress: make(chan struct{}),
		lastReport: lookup{lock: make(chan struct{}, 1)},
		queries:    semaphore.NewWeighted(loadQueries), windows: map[query]*window{}, index: newIndex(),
		tail: tail{changes: map[string]change{}, limit: h.cfg.TailBytes},
	}
	t.ctx, t.end = context.WithCancelCause(context.Background())
	return t
}

// run follows the log from the database's position on, until the tracker ends.
func (t *tracker) run() error {
	at, err := t.awaitRetired()
	if err != nil {
		return err
	}
	t.cuts, err = newCutter(t.concern, at)
	if err != nil {
		return t.errFollow(err)
	}
	// The tail has none of the earlier changes, so a load from a database that is restored to before this cut must
	// fail.
	t.tail.floor = t.cuts.last
	t.changes, err = t.hub.feeds.Acquire(t.ctx, t.topic)
	if err != nil {
		return t.errFollow(err)
	}
	defer t.changes.Release()
	cutTopic := t.hub.feeds.CutTopic()
	t.reports, err = t.hub.feeds.Acquire(t.ctx, cutTopic)
	if err != nil {
		return t.errFollow(err)
	}
	defer t.reports.Release()
	from := logreader.Offsets{}
	for _, tp := range logrecord.Partitions(t.topic, t.concern.GetPartitions()) {
		from[tp] = at.Applied[t.cuts.partition(tp.Partition)].Next
	}
	t.follow(t.reports, logreader.Offsets{{Topic: cutTopic}: int64(t.cuts.last)}, t.cuts.addReport)
	t.follow(t.changes, from, t.cuts.addChange)
	close(t.started)
	tick := time.NewTicker(trimInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			t.trim()
			t.hub.endIfIdle(t)
		case <-t.ctx.Done():
			return nil
		}
	}
}

// awaitRetired returns the position of the database once it has all changes of the retired generations. The tracker
// cannot get them from the current topic, because it ignores the copies there.
func (t *tracker) awaitRetired() (storageapi.Position, error) {
	for range loadTimeout / trimInterval {
		at, err := t.position()
		if err != nil || len(at.Unfinished(t.concern)) == 0 {
			return at, err
		}
		if err := supervise.Sleep(t.ctx, trimInterval); err != nil {
			return at, err
		}
	}
	return storageapi.Position{}, t.errBehind()
}

// close ends the windows of a tracker that has ended, and waits for their loads.
func (t *tracker) close() {
	defer t.loads.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, w := range t.windows {
		t.endWindow(w, context.Cause(t.ctx))
	}
}

// follow starts to pass the records of a feed to the cutter, and to apply the cuts that they complete.
func (t *tracker) follow(feed *changefeed.Feed, from logreader.Offsets, add func(*logrecord.Record) error) {
	take := func(batch []*logrecord.Record) (err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.ctx.Err() != nil {
			return context.Cause(t.ctx)
		}
		defer func() {
			if err != nil { // before the lock is released, because the windows may have part of a cut
				t.end(t.errFollow(err))
			}
		}()
		for _, r := range batch {
			if err := add(r); err != nil {
				return err
			}
		}
		return t.cuts.advance(t.apply)
	}
	t.hub.running.Go(func() { t.end(t.errFollow(feed.Follow(t.ctx, from, take))) })
}

// apply passes the changes of a cut to the tail and the windows. mu must be held.
func (t *tracker) apply(to cut, changes []*rkcyv1.Change) error {
	changed := windowSet{}
	for _, c := range changes {
		r, err := t.decode(c.GetKey(), c.GetAfter())
		if err != nil {
			return err
		}
		t.tail.add(change{r, to})
		t.index.dispatch(r, changed, t.charge)
	}
	began := time.Now()
	for w := range changed {
		if w.ctx.Err() == nil { // otherwise its subscribers could not pay, and it has only a part of the cut
			t.settle(w)
			began = t.charge(w, began)
		}
	}
	close(t.progress)
	t.progress = make(chan struct{})
	return nil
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
	r.fields.Message = r.message.ProtoReflect()
	return r, nil
}

func (t *tracker) errFollow(err error) error {
	if errors.Is(err, changefeed.ErrMoved) { // not wrapped, or the gateway would withhold it and log it as a failure
		return txn.Errorf(errcode.Unavailable, "%s has been repartitioned; resume the list", t.concern.GetName())
	}
	return txn.Errorf(errcode.Unavailable, "cannot follow the changes of %s; resume the list: %w", t.concern.GetName(), err)
}

func (t *tracker) position() (storageapi.Position, error) {
	ctx, cancel := context.WithTimeout(t.ctx, loadTimeout)
	defer cancel()
	at, err := t.hub.cfg.Database.Position(ctx)
	if err != nil {
		return at, txn.Errorf(errcode.Unavailable, "the database is not responding; try again: %w", err)
	}
	return at, nil
}

// cutOf returns the cut that a database has.
func (t *tracker) cutOf(at storageapi.Position) (cut, error) {
	f, err := consistentcut.Decode(at.Frontier)
	if err != nil {
		return 0, t.errFollow(err)
	}
	return cut(f.Next()), nil
}

// trim drops the changes that the database has applied. It waits for running loads, which may lack those changes.
func (t *tracker) trim() {
	t.mu.Lock()
	empty := len(t.tail.changes) == 0
	t.mu.Unlock()
	if empty {
		return
	}
	position, err := t.position()
	if err != nil { // running lists need the database only to refill
		return
	}
	at, err := t.cutOf(position)
	if err != nil || t.queries.Acquire(t.ctx, loadQueries) != nil {
		return
	}
	defer t.queries.Release(loadQueries)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tail.trim(at)
}

// await waits until the tracker has reached a cut. If it does not advance at all within loadTimeout, await ends it.
// The missing records may have been deleted, which a feed would learn only from a later record.
func (t *tracker) await(ctx context.Context, want cut) error {
	for {
		t.mu.Lock()
		at, progress := t.cuts.last, t.progress
		t.mu.Unlock()
		if at >= want {
			return nil
		}
		select {
		case <-progress:
		case <-time.After(loadTimeout):
			t.end(txn.Errorf(errcode.Unavailable,
				"the recent changes of %s have not arrived; resume the list, and run \"status\" if this persists",
				t.concern.GetName()))
		case <-t.ctx.Done():
			return context.Cause(t.ctx)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (t *tracker) awaitStart(ctx context.Context) error {
	select {
	case <-t.started:
		return nil
	case <-t.ctx.Done():
		return context.Cause(t.ctx)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// catchUp waits until the tracker has applied every report that was in the log when the call began. It has then seen
// everything that another edge has sent.
func (t *tracker) catchUp(ctx context.Context) error {
	if err := t.awaitStart(ctx); err != nil {
		return err
	}
	end, err := t.lastReport.get(ctx, t.reports)
	if err != nil {
		return txn.Errorf(errcode.Unavailable, "cannot read the recent changes of %s; try again: %w", t.concern.GetName(), err)
	}
	return t.await(ctx, end)
}

// open subscribes to the window with the query of fresh, which becomes that window if there is none. It returns a
// state that is at least as recent as the call. If it succeeds, the caller must call leave.
func (t *tracker) open(ctx context.Context, sub *subscriber, fresh *window) (*window, *state, error) {
	queued, cancel := context.WithTimeoutCause(ctx, admitTimeout, errQueued())
	defer cancel()
	if err := t.catchUp(queued); err != nil {
		return nil, nil, err
	}
	done, err := budget.BeginQuery(queued) // a caller who starts many lists must not fill the queue of loads
	if err != nil {
		return nil, nil, err
	}
	defer done()
	fresh.creator = sub.account
	fresh.owner, fresh.reservation = sub, sub.memory
	w, s, current := t.join(sub, fresh)
	if current {
		return w, s, nil
	}
	select {
	case <-s.replaced:
		return w, w.state.Load(), nil
	case <-ctx.Done():
		t.leave(w, sub)
		return nil, nil, context.Cause(ctx)
	}
}

func (t *tracker) join(sub *subscriber, fresh *window) (w *window, s *state, current bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	w = t.windows[fresh.query]
	if w == nil {
		w, t.windows[fresh.query] = fresh, fresh
		w.ctx, w.cancel = context.WithCancel(t.ctx)
		// The empty state is only something to wait on: open returns the one that replaces it.
		w.replace(&state{})
		w.expiry = time.AfterFunc(stream.MaxAge(), func() { t.reload(fresh) })
		t.load(w)
	}
	w.subscribers[sub] = struct{}{}
	if t.ctx.Err() != nil { // close may have run already
		t.endWindow(w, context.Cause(t.ctx))
		return w, w.state.Load(), true // the state with the error; the previous one may lack the last cut
	}
	return w, w.state.Load(), w.current
}

func (t *tracker) leave(w *window, sub *subscriber) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endSubscriber(w, sub, context.Canceled)
}

// charge divides the time since began among the subscribers of a window, and returns the current time. It ends the
// subscriptions of those over budget, because a window takes time even while its streams are paused. mu must be held.
func (t *tracker) charge(w *window, began time.Time) time.Time {
	elapsed := time.Since(began)
	w.unpaid += elapsed
	// A small share is carried over to the next call, not forgiven.
	each := w.unpaid / time.Duration(max(len(w.subscribers), 1))
	if each < minCharge {
		return began.Add(elapsed)
	}
	w.unpaid = 0
	for sub := range w.subscribers {
		sub.account.Charge(each)
		if err := sub.account.Check(); err != nil {
			t.endSubscriber(w, sub, err)
		}
	}
	return time.Now()
}

// endSubscriber makes a subscriber fail with err, and ends the window if it has no other. mu must be held.
func (t *tracker) endSubscriber(w *window, sub *subscriber, err error) {
	sub.end(err)
	delete(w.subscribers, sub)
	if len(w.subscribers) == 0 {
		t.endWindow(w, err)
	}
}

// endWindow makes the subscribers of a window fail with err. Later calls have no effect. mu must be held.
func (t *tracker) endWindow(w *window, err error) {
	// The query may have a new window by now, which must stay.
	if t.windows[w.query] != w {
		return
	}
	if t.ctx.Err() != nil { // err may be only a consequence
		err = context.Cause(t.ctx)
	}
	delete(t.windows, w.query)
	t.index.remove(w)
	w.reservation.Release()
	w.expiry.Stop()
	w.cancel()
	w.replace(&state{err: err})
}
