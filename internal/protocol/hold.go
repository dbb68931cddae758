package protocol

import (
	"bytes"
	"slices"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Age orders transactions for wait-die, by first submission time and then by id. It does not change
// on a restart, so a transaction that keeps dying eventually becomes the oldest.
type Age struct {
	SubmitMs int64
	ID       txn.ID
}

// Older reports whether a is older than b.
func (a Age) Older(b Age) bool {
	if a.SubmitMs != b.SubmitMs {
		return a.SubmitMs < b.SubmitMs
	}
	return bytes.Compare(a.ID[:], b.ID[:]) < 0
}

// Request is a request for the lock on one instance.
type Request struct {
	Age Age
	// Write requests an exclusive lock instead of a shared one.
	Write bool
	// HoldsOther is set if the transaction already holds a lock, in any partition.
	HoldsOther bool
	// Ghost marks the restart placeholder of a transaction that died here. A placeholder takes no
	// lock; it only waits for its turn to restart, which comes when no older holder is left. The
	// restarted transaction is allowed to wait for younger holders, and a stream of young readers
	// must not starve it.
	Ghost bool
	// Passing marks a transaction that only reads this one instance. It takes no lock, so it blocks
	// no other transaction. It waits only for an exclusive lock, ahead of all other waiters.
	Passing bool
}

// Decision is the outcome of a Request.
type Decision int

// The decisions of wait-die (Rosenkrantz, Stearns, Lewis: System Level
// Concurrency Control for Distributed Database Systems, 1978).
const (
	// Granted means that the request has no conflict.
	Granted Decision = iota
	// Wait means that the request must join the queue.
	Wait
	// Dead means that the transaction must release its locks and restart.
	Dead
)

// HoldQueue is the lock of one instance, with its holders and waiters. W is the type of the value
// stored with each waiter. It is not safe for concurrent use.
//
// Deadlock is impossible: a transaction that holds a lock waits only for younger holders and
// waiters, so there is no cycle, and a transaction without locks blocks no other instance.
// Starvation is impossible, because the oldest transaction never dies and the queue is first in,
// first out.
type HoldQueue[W any] struct {
	holders []Request
	parked  []Waiting[W]
}

// Waiting is a queued request and its value.
type Waiting[W any] struct {
	Request
	Value W
}

// Ask returns the decision for r without modifying the queue.
func (q *HoldQueue[W]) Ask(r Request) Decision {
	upgrade := q.holds(r.Age.ID)
	queued := !upgrade && slices.ContainsFunc(q.parked, func(w Waiting[W]) bool { return !w.Ghost && !w.Passing }) && !r.Passing
	if !queued && !q.conflicts(r) {
		return Granted
	}
	if !r.HoldsOther {
		return Wait
	}
	for _, h := range q.holders {
		// A queued request waits for every holder, through the waiters ahead of it.
		if h.Age.ID != r.Age.ID && (queued || h.Write || r.Write) && !r.Age.Older(h.Age) {
			return Dead
		}
	}
	if queued {
		for _, w := range q.parked {
			if !w.Ghost && !w.Passing && !r.Age.Older(w.Age) {
				return Dead
			}
		}
	}
	return Wait
}

// Grant gives r the lock, or upgrades the lock that it has. r must have been granted by Ask or
// returned by Next.
func (q *HoldQueue[W]) Grant(r Request) {
	for i, h := range q.holders {
		if h.Age.ID == r.Age.ID {
			q.holders[i].Write = h.Write || r.Write
			return
		}
	}
	q.holders = append(q.holders, r)
}

// Park adds a waiter. A single read goes to the front, and so does an upgrade from a shared lock,
// because the other waiters would be waiting for it.
func (q *HoldQueue[W]) Park(r Request, value W) {
	w := Waiting[W]{Request: r, Value: value}
	if r.Passing || q.holds(r.Age.ID) && !r.Ghost {
		q.parked = slices.Insert(q.parked, 0, w)
		return
	}
	q.parked = append(q.parked, w)
}

// Release releases a transaction's lock and reports whether it had one.
func (q *HoldQueue[W]) Release(id txn.ID) bool {
	n := len(q.holders)
	q.holders = slices.DeleteFunc(q.holders, func(h Request) bool { return h.Age.ID == id })
	return len(q.holders) != n
}

// Ready reports whether Next would return a waiter.
func (q *HoldQueue[W]) Ready() bool {
	return len(q.parked) > 0 && !q.conflicts(q.parked[0].Request)
}

// Next removes and returns the first waiter, if it no longer conflicts with any holder. Call it
// until it returns false, granting each lock before the next call.
func (q *HoldQueue[W]) Next() (Waiting[W], bool) {
	if !q.Ready() {
		return Waiting[W]{}, false
	}
	w := q.parked[0]
	q.parked = q.parked[1:]
	return w, true
}

// Remove removes and returns the waiters that satisfy match.
func (q *HoldQueue[W]) Remove(match func(Waiting[W]) bool) []Waiting[W] {
	var out []Waiting[W]
	q.parked = slices.DeleteFunc(q.parked, func(w Waiting[W]) bool {
		if match(w) {
			out = append(out, w)
			return true
		}
		return false
	})
	return out
}

// Each calls f for every waiter, in queue order.
func (q *HoldQueue[W]) Each(f func(Waiting[W])) {
	for _, w := range q.parked {
		f(w)
	}
}

// Empty reports whether the lock has no holders and no waiters.
func (q *HoldQueue[W]) Empty() bool { return len(q.holders) == 0 && len(q.parked) == 0 }

// Held reports whether the lock has a holder.
func (q *HoldQueue[W]) Held() bool { return len(q.holders) > 0 }

func (q *HoldQueue[W]) holds(id txn.ID) bool {
	return slices.ContainsFunc(q.holders, func(h Request) bool { return h.Age.ID == id })
}

func (q *HoldQueue[W]) conflicts(r Request) bool {
	return slices.ContainsFunc(q.holders, func(h Request) bool {
		return h.Age.ID != r.Age.ID && (h.Write || r.Write) && (!r.Ghost || h.Age.Older(r.Age))
	})
}

// AgeOf returns the age of a transaction.
func AgeOf(t *rkcyv1.Transaction) Age {
	return Age{SubmitMs: t.GetSubmitTimeMs(), ID: txn.ID(t.GetId())}
}
