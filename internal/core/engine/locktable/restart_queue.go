package locktable

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// restartQueue holds the placeholders of the transactions that have lost an instance to another transaction, oldest
// first. If they all restarted when the winner ends, all but one would lose again, and n transactions would need n²/2
// attempts. They therefore restart in turns:
//
//   - A placeholder waits until its transaction would not die here again, and no older transaction has a turn.
//   - A turn lasts until its transaction ends, even if that first loses elsewhere. Those behind it would lose there too.
//   - A transaction that ends without losing again passes its turn on to two placeholders. Transactions that no longer
//     conflict thus leave the queue in O(log n) round trips, whereas those that do waste at most one attempt per commit.
//
// Turns only delay restarts, so they cannot affect isolation. They cannot cause a deadlock either: a placeholder waits
// only for older transactions, and only placeholders wait for it.
type restartQueue struct {
	placeholders []Waiting[*Waiter]
	turns        []turn
	// passed is the number of placeholders to which a turn has been passed on. They need not wait for other turns.
	passed int
}

// turn is the permission of a transaction to restart.
type turn struct {
	// age includes the attempt with which the turn began.
	age       txnstate.Age
	expiresMs int64
}

func (q *restartQueue) empty() bool { return len(q.placeholders) == 0 && len(q.turns) == 0 }

func (q *restartQueue) add(w *Waiter) {
	// The next attempt will probably arrive as this one did, with other locks.
	r := Request{Age: txnstate.AgeOf(w.Visit), Write: w.Write, HoldsOther: true}
	// A transaction that has lost here again must not wait for its own turn.
	q.turns = slices.DeleteFunc(q.turns, func(t turn) bool { return t.age.ID == r.Age.ID })
	at, _ := slices.BinarySearchFunc(q.placeholders, r.Age, func(w Waiting[*Waiter], age txnstate.Age) int {
		return w.Age.Compare(age)
	})
	q.placeholders = slices.Insert(q.placeholders, at, Waiting[*Waiter]{r, w})
}

// ready reports whether it is the turn of the first placeholder. lock is the queue of the same instance.
func (q *restartQueue) ready(lock *Queue[*Waiter]) bool {
	if len(q.placeholders) == 0 {
		return false
	}
	first := q.placeholders[0].Request
	// An older transaction that has a turn would probably win again. A turn that was passed on is the exception.
	if q.passed == 0 && slices.ContainsFunc(q.turns, func(t turn) bool { return t.age.Older(first.Age) }) {
		return false
	}
	return lock.Ask(first) != Die // a restart that would die here again only wastes an attempt
}

func (q *restartQueue) remove(match func(*Waiter) bool) []*Waiter {
	out := extract(&q.placeholders, match)
	q.passed = min(q.passed, len(q.placeholders)) // a surplus would let later placeholders skip the turns
	return out
}

// giveTurn removes and returns the first placeholder of an entry.
func (t *Table) giveTurn(s *Entry, expiresMs int64) *Waiter {
	q := &s.restarts
	first := q.placeholders[0]
	q.placeholders, q.passed = q.placeholders[1:], max(q.passed-1, 0)
	q.turns = append(q.turns, turn{first.Age, expiresMs})
	if !slices.Contains(t.withTurns, s) {
		t.withTurns = append(t.withTurns, s)
	}
	return first.Value
}

// EndTurns ends the turns of a transaction whose given attempt is not followed by a restart. It calls wake for each
// entry that has changed.
func (t *Table) EndTurns(id txn.ID, attempt uint32, wake func(*Entry)) {
	t.endTurns(wake, func(u turn) (ends, passOn bool) {
		// A marker can be repeated after a later step of its saga has got a turn.
		// If a later attempt ends the turn, the transaction has lost again meanwhile, so the conflict persists and
		// nothing is passed on.
		return u.age.ID == id && u.age.Attempt <= attempt, u.age.Attempt == attempt
	})
}

// ExpireTurns is like EndTurns for the turns that have expired, because their transaction has stalled or its marker was
// lost. They are passed on, so that even a queue of transactions that all stall empties in O(log n) such periods.
func (t *Table) ExpireTurns(nowMs int64, wake func(*Entry)) {
	t.endTurns(wake, func(u turn) (ends, passOn bool) { return u.expiresMs <= nowMs, true })
}

func (t *Table) endTurns(wake func(*Entry), decide func(turn) (ends, passOn bool)) {
	for _, s := range t.withTurns {
		q := &s.restarts
		before := len(q.turns)
		q.turns = slices.DeleteFunc(q.turns, func(u turn) bool {
			ends, passOn := decide(u)
			if ends && passOn {
				q.passed = min(q.passed+2, len(q.placeholders))
			}
			return ends
		})
		if len(q.turns) < before {
			wake(s)
		}
	}
	t.withTurns = slices.DeleteFunc(t.withTurns, func(s *Entry) bool { return len(s.restarts.turns) == 0 })
}
