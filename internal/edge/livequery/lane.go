package livequery

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file decides when a stale query runs. See docs/design/live-queries.md#reruns-take-turns.
//
//	stale ─► its payer's line ─► one of the lane's places ─► the worker's share ─► runs
//
// Only the first query in each line asks for a place, and places are given in the order of asking. Callers thus take
// turns, however many queries each has.

const (
	// lanePlaces limits the reruns that a lane has in flight.
	lanePlaces = 64
	// slowRun is the time after which a rerun no longer has a place. It then waits for a failover, a lock, the database or
	// the share of a worker, and must not hold up the queries that need none of them.
	slowRun = time.Second
	// minPause is the least time for which a query waits for a budget. Otherwise all of a caller's queries would wake
	// each time that it has earned enough for one run.
	minPause = 500 * time.Millisecond
)

// lane orders the reruns of one size. Small ones have their own, so that they never wait for large ones.
type lane struct {
	why rkcyv1.LiveRun
	// places is a semaphore.
	places chan struct{}
	// lines has those that are not empty. Hub.mu guards it.
	lines map[budget.Account]*line
	// overdue has the waits of the queries that are first in their lines.
	overdue overdueWaits
}

// line is the reruns in a lane for which one caller pays.
type line struct {
	// first is a semaphore with one permit.
	first chan struct{}
	// length includes the first. Hub.mu guards it.
	length  int
	overdue overdueWaits
}

func newLane(why rkcyv1.LiveRun) *lane {
	return &lane{why: why, places: make(chan struct{}, lanePlaces), lines: map[budget.Account]*line{}}
}

// ticket is a query's position in a line. It belongs to the query's goroutine.
type ticket struct {
	lane  *lane
	payer *Watcher
	// line is nil if the payer has no budget. Staff need many runs at once, because one backend may act for all users.
	line    *line
	isFirst bool
	// waits has the functions that end its waits in the line and in the lane.
	waits []func()
}

// rerun waits for the query's turn, and runs it. It may also return without having run, for example for a newcomer.
func (q *query) rerun(ctx context.Context) error {
	t, pause := q.lineUp()
	if t == nil {
		q.sleep(ctx, max(pause, minPause))
		return nil
	}
	leave := sync.OnceFunc(func() { q.hub.leaveLine(t) })
	defer leave()
	if t.line != nil {
		t.waits = append(t.waits, t.line.overdue.begin())
	}
	if !t.isFirst {
		t.isFirst = q.acquire(ctx, t.line.first)
	}
	if !t.isFirst {
		return nil
	}
	t.waits = append(t.waits, t.lane.overdue.begin())
	if !q.acquire(ctx, t.lane.places) {
		return nil
	}
	release := sync.OnceFunc(func() { <-t.lane.places })
	defer release()
	defer time.AfterFunc(slowRun, release).Stop()

	// The payer's earlier reruns may have used up its half of the budget meanwhile.
	for t.payer.account.PauseTime() == 0 {
		// A run that hangs must not hold up the payer's other queries. A wait for the share does, or they would all wait.
		hanging := time.AfterFunc(slowRun, leave)
		err := q.run(ctx, t.payer, t.lane.why)
		hanging.Stop()
		if err == nil {
			return nil
		}
		// While the worker has no time for reruns, the query keeps its turn. The others then do not even try.
		if wait := budget.RerunWaitOf(txn.AsError(err)); wait == 0 || !q.sleep(ctx, wait) {
			return err
		}
	}
	return nil
}

// lineUp joins the shortest line among those of the watchers that have more than half of their budget. Otherwise anyone
// could delay a shared query by subscribing to it. If there is no such watcher, it returns the time until there is.
func (q *query) lineUp() (_ *ticket, pause time.Duration) {
	h := q.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	t := &ticket{lane: q.lane}
	pause = math.MaxInt64
	for w := range q.watchers { // the order of the map spreads the cost among them
		if wait := w.account.PauseTime(); wait > 0 {
			pause = min(pause, wait)
			continue
		}
		l := t.lane.lines[w.account]
		if l == nil {
			t.payer, t.line = w, nil
			break
		}
		if t.line == nil || l.length < t.line.length {
			t.payer, t.line = w, l
		}
	}
	switch {
	case t.payer == nil:
		return nil, pause
	case t.payer.account == (budget.Account{}):
		t.isFirst = true
	case t.line == nil:
		t.line = &line{first: make(chan struct{}, 1), length: 1}
		t.lane.lines[t.payer.account] = t.line
		t.line.first <- struct{}{} // under the lock, or those who line up next could overtake it
		t.isFirst = true
	default:
		t.line.length++
	}
	return t, 0
}

func (h *Hub) leaveLine(t *ticket) {
	for _, end := range t.waits {
		end()
	}
	if t.line == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if t.isFirst {
		<-t.line.first
	}
	t.line.length--
	if t.line.length == 0 {
		delete(t.lane.lines, t.payer.account)
	}
}

// acquire waits for a permit of a semaphore, and reports whether nothing has interrupted that.
func (q *query) acquire(ctx context.Context, semaphore chan<- struct{}) bool {
	select {
	case semaphore <- struct{}{}:
		return true
	case <-q.wake:
	case <-ctx.Done():
	}
	return false
}
