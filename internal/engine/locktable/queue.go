package locktable

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Request asks for the lock on one instance.
type Request struct {
	Age protocol.Age
	// Write asks for an exclusive lock instead of a shared one.
	Write bool
	// HoldsOther is set if the transaction already has a lock, here or elsewhere.
	HoldsOther bool
	// Placeholder marks a transaction that wait-die aborted here. It takes no lock, and only waits for
	// its turn to restart. That comes when no older holder is left: the restarted transaction may wait
	// for younger ones, and a stream of young readers must not hold it back forever.
	Placeholder bool
	// SingleRead marks a transaction that only reads this instance. It takes no lock, so nothing waits
	// for it. It waits for a writer that holds the lock, but goes before all waiters.
	SingleRead bool
}

// Decision is the result of a Request.
type Decision int

// The decisions of wait-die (Rosenkrantz, Stearns, Lewis: System Level
// Concurrency Control for Distributed Database Systems, 1978).
const (
	// Granted means that the request has no conflict.
	Granted Decision = iota
	// Wait means that the request must join the queue.
	Wait
	// Die means that the transaction must release its locks and restart.
	Die
)

// Queue has the holders and waiters of the lock on one instance. W is the payload of a waiter. The
// zero value is empty.
//
// There are no deadlocks. A transaction that has a lock waits only for younger ones, whether they
// hold the lock or wait ahead of it, so no cycle can form. A transaction without locks cannot block
// others at another instance. There is no starvation either, because the oldest transaction never
// dies and the queue is in order of arrival.
type Queue[W any] struct {
	holders []Request
	waiters []Waiting[W]
}

// Waiting is a request in a queue.
type Waiting[W any] struct {
	Request
	Value W
}

// Ask decides a request. It changes nothing.
func (q *Queue[W]) Ask(r Request) Decision {
	upgrade := q.holds(r.Age.ID)
	queued := !upgrade && slices.ContainsFunc(q.waiters, func(w Waiting[W]) bool { return !w.Placeholder && !w.SingleRead }) && !r.SingleRead
	if !queued && !q.conflicts(r) {
		return Granted
	}
	if !r.HoldsOther {
		return Wait
	}
	for _, h := range q.holders {
		// A queued request waits for every holder, through the waiters ahead of it.
		if h.Age.ID != r.Age.ID && (queued || h.Write || r.Write) && !r.Age.Older(h.Age) {
			return Die
		}
	}
	if queued {
		for _, w := range q.waiters {
			if !w.Placeholder && !w.SingleRead && !r.Age.Older(w.Age) {
				return Die
			}
		}
	}
	return Wait
}

// Grant adds a holder, or upgrades its lock.
func (q *Queue[W]) Grant(r Request) {
	for i, h := range q.holders {
		if h.Age.ID == r.Age.ID {
			q.holders[i].Write = h.Write || r.Write
			return
		}
	}
	q.holders = append(q.holders, r)
}

// Enqueue adds a waiter. An upgrade of a shared lock goes first, because the other waiters wait for
// its transaction.
func (q *Queue[W]) Enqueue(r Request, value W) {
	w := Waiting[W]{Request: r, Value: value}
	if r.SingleRead || q.holds(r.Age.ID) && !r.Placeholder {
		q.waiters = slices.Insert(q.waiters, 0, w)
		return
	}
	q.waiters = append(q.waiters, w)
}

// Release removes a holder, and reports whether it was one.
func (q *Queue[W]) Release(id txn.ID) bool {
	n := len(q.holders)
	q.holders = slices.DeleteFunc(q.holders, func(h Request) bool { return h.Age.ID == id })
	return len(q.holders) != n
}

// Ready reports whether the first waiter can proceed.
func (q *Queue[W]) Ready() bool {
	return len(q.waiters) > 0 && !q.conflicts(q.waiters[0].Request)
}

// Next removes and returns the first waiter if it can proceed. Grant its lock before the next call.
func (q *Queue[W]) Next() (Waiting[W], bool) {
	if !q.Ready() {
		return Waiting[W]{}, false
	}
	w := q.waiters[0]
	q.waiters = q.waiters[1:]
	return w, true
}

// Remove removes and returns the waiters that match.
func (q *Queue[W]) Remove(match func(Waiting[W]) bool) []Waiting[W] {
	var out []Waiting[W]
	q.waiters = slices.DeleteFunc(q.waiters, func(w Waiting[W]) bool {
		if match(w) {
			out = append(out, w)
			return true
		}
		return false
	})
	return out
}

// Empty reports whether there are neither holders nor waiters.
func (q *Queue[W]) Empty() bool { return len(q.holders) == 0 && len(q.waiters) == 0 }

// Held reports whether there are holders.
func (q *Queue[W]) Held() bool { return len(q.holders) > 0 }

func (q *Queue[W]) holds(id txn.ID) bool {
	return slices.ContainsFunc(q.holders, func(h Request) bool { return h.Age.ID == id })
}

func (q *Queue[W]) conflicts(r Request) bool {
	return slices.ContainsFunc(q.holders, func(h Request) bool {
		return h.Age.ID != r.Age.ID && (h.Write || r.Write) && (!r.Placeholder || h.Age.Older(r.Age))
	})
}
