package livequery

import (
	"container/list"
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// query runs one step for its watchers, one run at a time. It is in one of three states:
//
//	current ── a change, a feed ends, or it expires ──► stale ── its turn ──► running ──► current or stale
//
// A watcher that waits for a result, a newcomer, makes it run at once.
type query struct {
	hub    *Hub
	step   txn.Step
	cancel context.CancelFunc
	// wake gets a value when the query becomes stale, or gets a newcomer.
	wake chan struct{}
	// pace spreads the events of the watchers over time.
	pace *rate.Limiter

	// These belong to the query's goroutine.
	feeds map[string]heldFeed // by Concern, or cutFeed
	// expires is when the query runs again even without a change.
	expires time.Time
	// takeover is that of the hub when the last run began, or nil once it has shortened expires.
	takeover <-chan struct{}
	// timeout limits a run.
	timeout supervise.Backoff
	// size follows from the runs that a worker has admitted.
	size size

	// hub.mu guards the remaining fields.
	key queryKey
	// watchers includes the newcomers.
	watchers, newcomers map[*Watcher]struct{}
	// names counts the watchers by their callers' names, which have nameBytes together.
	names     map[string]int
	nameBytes int
	// begun counts the runs.
	begun uint64
	// result is nil until the first run has ended, and once it is forgotten.
	result *Result
	// kept is the query's place in hub.kept, or nil. keptBytes is the size with which it counts there.
	kept      *list.Element
	keptBytes int
	// successor is a later result that a feed has supplied since the last run began, or nil; see watch.offer.
	successor *Result
	stale     bool
	// outdated is the time since which the watchers may lack a change, or zero. Unlike stale, it lasts during a run.
	outdated time.Time
	// trying is the start of the first run that has failed, or is still running, since the last result. Otherwise it is zero.
	trying time.Time
	// sources has the feeds of the Concerns in the last read set.
	sources []*changefeed.Feed
	// lane is for the next rerun, according to size.
	lane *lane
	// instances is the size of the last read set.
	instances int
	// memory counts toward the share of owner, which is one of the watchers once there is a result.
	memory admission.Reservation
	owner  *Watcher
	// watching is nil unless the query is current.
	watching []watch
}

func newQuery(h *Hub, key queryKey, step txn.Step, cancel context.CancelFunc) *query {
	return &query{
		hub: h, key: key, step: step, cancel: cancel, wake: make(chan struct{}, 1), pace: stream.NewPace(),
		lane: h.small, feeds: map[string]heldFeed{}, timeout: supervise.Backoff{Min: minTimeout, Max: maxTimeout, Last: minTimeout},
		watchers: map[*Watcher]struct{}{}, newcomers: map[*Watcher]struct{}{}, names: map[string]int{},
	}
}

// add adds a watcher, which gets the result of the next run. hub.mu must be held, as for all up to unwatch.
func (q *query) add(w *Watcher) {
	q.attach(w)
	w.result, w.sum = nil, digest{}
	if w.answered { // it comes from another query, and has not asked for this run
		q.invalidate()
		return
	}
	if q.result != nil && failpoint.Off(failpoint.LiveFirstRun) {
		w.result, w.answered = q.result, true
		return
	}
	q.request(w)
}

func (q *query) attach(w *Watcher) {
	w.query, w.joined = q, q.begun
	q.watchers[w] = struct{}{}
	if q.names[w.caller.Name] == 0 {
		q.nameBytes += len(w.caller.Name)
	}
	q.names[w.caller.Name]++
}

// request makes w a newcomer, unless it is one.
func (q *query) request(w *Watcher) {
	if _, ok := q.newcomers[w]; !ok {
		q.newcomers[w] = struct{}{}
		supervise.Signal(q.wake)
	}
}

func (q *query) remove(w *Watcher) {
	w.query = nil
	delete(q.watchers, w)
	delete(q.newcomers, w)
	q.names[w.caller.Name]--
	if q.names[w.caller.Name] == 0 {
		delete(q.names, w.caller.Name)
		q.nameBytes -= len(w.caller.Name)
	}
	if len(q.watchers) == 0 {
		q.unlist()
		q.cancel()
	}
	if w == q.owner {
		q.memory.Release()
		q.memory, q.owner = admission.Reservation{}, nil
		q.reserve()
	}
}

// reserve counts the query's memory toward the share of one watcher. If that has no room, it ends, and the next one takes over.
func (q *query) reserve() {
	if q.owner == nil {
		for w := range q.watchers {
			q.memory, q.owner = w.memory, w
			break
		}
	}
	size := smallResultBytes + watchBytes*q.instances
	if refusal := q.memory.Resize(admission.ListBytes, size); refusal != nil {
		q.owner.fail(refusal.Err())
	}
}

// unlist keeps further watchers from joining.
func (q *query) unlist() {
	group := slices.DeleteFunc(q.hub.queries[q.key], func(other *query) bool { return other == q })
	if len(group) == 0 {
		delete(q.hub.queries, q.key)
	} else {
		q.hub.queries[q.key] = group
	}
}

// invalidate makes the query run again.
func (q *query) invalidate() {
	if !q.stale {
		q.markStale()
		q.unwatch()
		supervise.Signal(q.wake)
	}
}

func (q *query) markStale() {
	q.stale = true
	if q.outdated.IsZero() {
		q.outdated = time.Now()
	}
}

func (q *query) unwatch() {
	q.hub.watches.remove(q.watching)
	q.watching = nil
}

// serve runs the query whenever that is due, until ctx is done.
func (q *query) serve(ctx context.Context) {
	defer q.close()
	retry := supervise.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	faults := supervise.Backoff{Min: 250 * time.Millisecond, Max: 30 * time.Second} // each panic writes a dead letter
	for ctx.Err() == nil {
		var err error
		switch newcomer, stale := q.due(); {
		case newcomer != nil:
			err = q.run(ctx, newcomer, rkcyv1.LiveRun_LIVE_RUN_FIRST)
		case stale:
			err = q.rerun(ctx)
		default:
			faults.Reset()
			q.idle(ctx)
		}
		switch {
		case err == nil:
			retry.Reset()
		case errors.Is(err, errFault):
			q.sleep(ctx, faults.Next())
		default:
			q.sleep(ctx, retry.Next())
		}
	}
}

// due delivers any successor. It returns any newcomer, and whether the query is stale.
func (q *query) due() (newcomer *Watcher, stale bool) {
	q.hub.mu.Lock()
	defer q.hub.mu.Unlock()
	select {
	case <-q.wake: // the results tell the same
	default:
	}
	if q.successor != nil {
		q.deliver(q.successor, q.begun)
	}
	for w := range q.newcomers {
		return w, q.stale
	}
	return nil, q.stale
}

// sleep waits for the given time, and reports whether nothing has interrupted it.
func (q *query) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-q.wake:
	case <-ctx.Done():
	}
	return false
}

// close releases all that the query holds.
func (q *query) close() {
	for concern := range q.feeds {
		q.releaseFeed(concern)
	}
	q.hub.mu.Lock()
	defer q.hub.mu.Unlock()
	q.unwatch()
	q.unkeep()
	for w := range q.watchers { // there are some only if the hub is closing
		w.fail(errStopping())
	}
}
