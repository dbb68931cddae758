package processor

import (
	"fmt"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// rejectionLife is how long a queue is reported as full after it has rejected a call. An operator hears of the
// failures only afterwards.
const rejectionLife = time.Minute

// callQueue limits the concurrent calls of one external command across all workers. Calls beyond the limit wait in
// FIFO order; the engines' limit on timers bounds their number. It is safe for concurrent use.
type callQueue struct {
	concern, command string
	limit            int
	// destinations admits the calls to this queue if the command is best effort. Otherwise it is nil.
	destinations *destinations

	mu      sync.Mutex
	running int
	waiting []queuedCall
	// fullSince is when a call last found all slots taken and nobody waiting.
	fullSince time.Time
	// rejected is the time of the last rejection.
	rejected time.Time
}

type queuedCall struct {
	run   func(waited bool)
	since time.Time
}

func newCallQueue(concern string, c *datamodel.Command, limit int) *callQueue {
	q := &callQueue{concern: concern, command: c.Name, limit: limit}
	if c.External.BestEffort {
		q.destinations = newDestinations(q)
	}
	return q
}

// do calls run on another goroutine as soon as a slot is free, and tells it whether it had to wait for that.
func (q *callQueue) do(run func(waited bool)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.running >= q.limit { // the goroutine of a running call takes it over; see next
		now := time.Now()
		if len(q.waiting) == 0 {
			q.fullSince = now
		}
		q.waiting = append(q.waiting, queuedCall{run, now})
		return
	}
	q.running++
	go func() {
		run(false)
		for next := q.next(); next != nil; next = q.next() {
			next(true)
		}
	}()
}

// next passes the caller's slot to the oldest waiting call, or frees it and returns nil.
func (q *callQueue) next() func(bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 {
		q.running--
		q.waiting = nil // release the memory of a burst
		return nil
	}
	run := q.waiting[0].run
	q.waiting[0] = queuedCall{} // or the slice would keep the call in memory
	q.waiting = q.waiting[1:]
	return run
}

// reject returns the error for a call that has waited too long to be made.
func (q *callQueue) reject() *txn.Error {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.rejected = time.Now()
	return txnstate.ErrOverloaded(
		"the queue of the external command %s of %s is full, so the call was not made; its max_calls is %d",
		q.command, q.concern, q.limit)
}

// stall reports a queue that delays calls for long, or has recently rejected one. A burst that drains soon is normal.
func (q *callQueue) stall(now time.Time) (s Stall, full bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delays := len(q.waiting) > 0 && now.Sub(q.waiting[0].since) >= stallGrace
	rejects := !q.rejected.IsZero() && now.Sub(q.rejected) < rejectionLife
	if !delays && !rejects {
		return Stall{}, false
	}
	return Stall{
		Concern: q.concern, Partition: -1, Kind: health.CallQueueFull, Since: q.fullSince,
		Cause: fmt.Sprintf("the queue of the external command %s is full: only %d calls may run at once", q.command, q.limit),
		Remedy: fmt.Sprintf("if the other service is healthy and can take more, raise max_calls for %s in "+
			"external_commands of the Concern %s, in the platform file", q.command, q.concern),
	}, true
}
