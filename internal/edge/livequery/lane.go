package livequery

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/limit"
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
	why   rkcyv1.LiveRun
	queue limit.Queue[budget.Account]
	// overdue has the waits of the queries that are first in their lines.
	overdue overdueWaits
}

func newLane(why rkcyv1.LiveRun) *lane {
	return &lane{why: why, queue: limit.Queue[budget.Account]{Places: lanePlaces}}
}

// ticket is a query's position in a lane.
type ticket struct {
	*limit.Ticket[budget.Account]
	lane  *lane
	payer *Watcher
}

// rerun waits for the query's turn, and runs it. It may also return without having run, for example for a newcomer.
func (q *query) rerun(ctx context.Context) error {
	t, pause := q.lineUp()
	if t == nil {
		q.sleep(ctx, max(pause, minPause))
		return nil
	}
	defer t.Leave()
	if t.payer.account != (budget.Account{}) && !q.await(ctx, t.Turn()) {
		return nil
	}
	endWait := t.lane.overdue.begin()
	leave := sync.OnceFunc(func() {
		endWait()
		t.LeaveLine()
	})
	defer leave()
	if !q.await(ctx, t.Place()) {
		return nil
	}
	defer time.AfterFunc(slowRun, t.LeavePlace).Stop()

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
	pause, shortest := math.MaxInt64, math.MaxInt
	for w := range q.watchers { // the order of the map spreads the cost among them
		if wait := w.account.PauseTime(); wait > 0 {
			pause = min(pause, wait)
			continue
		}
		if length := t.lane.queue.Len(w.account); length < shortest {
			t.payer, shortest = w, length
		}
		if shortest == 0 {
			break
		}
	}
	if t.payer == nil {
		return nil, pause
	}
	t.Ticket = t.lane.queue.Join(t.payer.account)
	if t.payer.account == (budget.Account{}) { // staff need many runs at once, because one backend may act for all users
		t.LeaveLine()
	}
	return t, 0
}

// await waits until done is closed, and reports whether nothing has interrupted that.
func (q *query) await(ctx context.Context, done <-chan struct{}) bool {
	select {
	case <-done: // a query that need not wait must not lose its turn to an old signal
		return true
	default:
	}
	select {
	case <-done:
		return true
	case <-q.wake:
	case <-ctx.Done():
	}
	return false
}
