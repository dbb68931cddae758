package locktable

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
)

// Request asks for the lock on one instance.
type Request struct {
	Age txnstate.Age
	// Write asks for an exclusive lock instead of a shared one.
	Write bool
	// HoldsOther is set if the transaction already has a lock, here or elsewhere.
	HoldsOther bool
	// Senior is set if the transaction may have waited or run elsewhere before. It then queues ahead of
	// younger waiters that have no lock, so that its earlier wait counts and its own locks are released sooner.
	Senior bool
	// SingleRead marks a transaction that does nothing but read this instance. It takes no lock, so
	// it blocks no other transaction. It waits for the holder of an exclusive lock, but runs ahead
	// of all other waiters.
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

// Queue tracks the holders and waiters of the lock on one instance. W is the payload of a waiter.
// The zero value is empty.
//
// Deadlock is impossible. A transaction that holds a lock waits only for younger transactions,
// whether they are holders or earlier waiters, so no cycle can form. A transaction without locks
// cannot block others at another instance. Starvation is also impossible, because the oldest
// transaction never dies, and only an older transaction can overtake a waiter in the queue.
type Queue[W any] struct {
	holders []Request
	waiters []Waiting[W]
}

// Waiting is a request in a queue.
type Waiting[W any] struct {
	Request
	Value W
}

// Ask applies wait-die to a request and returns the decision. It does not modify the queue.
func (q *Queue[W]) Ask(r Request) Decision {
	// A holder that upgrades its lock skips the queue, because the waiters wait for it. So does a single read, which
	// delays nobody.
	upgrade := q.holds(r.Age)
	queued := !upgrade && !r.SingleRead && slices.ContainsFunc(q.waiters, func(w Waiting[W]) bool { return !w.SingleRead })
	if !queued && !q.conflicts(r) {
		return Granted
	}
	if !r.HoldsOther { // nobody waits for a transaction without locks, so it cannot close a cycle
		return Wait
	}
	for _, h := range q.holders {
		// A request that joins the queue depends on every holder, even a compatible one: the
		// request waits for the waiters ahead of it, and they wait for the holders.
		waitsForHolder := h.Age != r.Age && (queued || h.Write || r.Write)
		if waitsForHolder && !r.Age.Older(h.Age) {
			return Die
		}
	}
	// The waiters ahead will become holders. If the request would die then, it dies now, and releases its locks sooner.
	if queued {
		for _, w := range q.waiters {
			if !w.SingleRead && !r.Age.Older(w.Age) {
				return Die
			}
		}
	}
	return Wait
}

// Grant adds a holder, or upgrades its lock.
func (q *Queue[W]) Grant(r Request) {
	for i, h := range q.holders {
		if h.Age == r.Age {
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
	if r.SingleRead || q.holds(r.Age) { // a single read takes no lock, so going first delays nobody
		q.waiters = slices.Insert(q.waiters, 0, w)
		return
	}
	at := len(q.waiters)
	for r.Senior && at > 0 && r.overtakes(q.waiters[at-1].Request) {
		at--
	}
	q.waiters = slices.Insert(q.waiters, at, w)
}

// overtakes reports whether r may queue ahead of w. A waiter that holds a lock is never overtaken, because it
// must not wait for an older transaction.
func (r Request) overtakes(w Request) bool {
	return !w.HoldsOther && !w.SingleRead && r.Age.Older(w.Age)
}

// Release removes an attempt from the holders, and reports whether it held the lock.
func (q *Queue[W]) Release(age txnstate.Age) bool {
	n := len(q.holders)
	q.holders = slices.DeleteFunc(q.holders, func(h Request) bool { return h.Age == age })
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
func (q *Queue[W]) Remove(match func(W) bool) []W { return extract(&q.waiters, match) }

// extract removes the matching elements from a list, and returns their values.
func extract[W any](list *[]Waiting[W], match func(W) bool) (out []W) {
	*list = slices.DeleteFunc(*list, func(w Waiting[W]) bool {
		if match(w.Value) {
			out = append(out, w.Value)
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

func (q *Queue[W]) holds(age txnstate.Age) bool {
	return slices.ContainsFunc(q.holders, func(h Request) bool { return h.Age == age })
}

func (q *Queue[W]) conflicts(r Request) bool {
	return slices.ContainsFunc(q.holders, func(h Request) bool {
		return h.Age != r.Age && (h.Write || r.Write)
	})
}
