package locktable

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/origin"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Waiter is a visit that waits for a lock, or for its turn to restart.
type Waiter struct {
	// Sequence orders the waiters of a partition by arrival.
	Sequence uint64
	Visit    *rkcyv1.Visit
	// Key is the key of the locked instance.
	Key   string
	Write bool
	// Placeholder is set if the transaction has lost the instance to another; see restartQueue. Visit is then
	// the first visit of its next attempt.
	Placeholder bool
	// Err is set if the visit was restored from the state log but fails validation in this program
	// version.
	Err    error
	Origin origin.Origin

	bytes int64
	// seenMs is when Contended first saw the waiter, in Unix ms, or 0.
	seenMs int64
	// overdue is set once Contended has counted the waiter.
	overdue bool
}

func (w *Waiter) stateKey() string {
	kind := byte(statelog.KindWaiter)
	if w.Placeholder { // use a separate key, since the restarted visit may wait under the same attempt and index
		kind = statelog.KindPlaceholder
	}
	return statelog.VisitKey(kind, txn.ID(w.Visit.GetTxn().GetId()), w.Visit.GetAttempt(), w.Visit.GetVisit())
}

// Enqueue adds a waiter and returns its entry.
func (t *Table) Enqueue(w *Waiter) *Entry {
	if txnstate.IsUnrecorded(w.Visit) { // if the worker dies, the edge asks again
		return t.RestoreWaiter(w)
	}
	t.log.Set(w.stateKey(), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{
		Sequence: w.Sequence, Visit: w.Visit, Key: w.Key, Access: accessOf(w.Write), Placeholder: w.Placeholder,
	}}})
	return t.RestoreWaiter(w)
}

// RestoreWaiter is like Enqueue for a waiter that is already in the state log. Restore the locks
// first, and then the waiters in order.
func (t *Table) RestoreWaiter(w *Waiter) *Entry {
	s := t.entry(w.Key)
	if w.Placeholder {
		s.restarts.add(w)
	} else {
		s.queue.Enqueue(requestOf(w.Visit, w.Write), w)
	}
	w.bytes = int64(codec.Size(w.Visit))
	t.waiterBytes += w.bytes
	s.waiterBytes += w.bytes
	t.expiryMs = min(t.expiryMs, txnstate.WaitLimitMs(w.Visit))
	return s
}

// Next removes and returns the first waiter of an entry that can proceed, or nil. A placeholder gets a turn, which
// lasts at most until the Unix time turnExpiresMs. The caller must note it in the visit.
func (t *Table) Next(s *Entry, turnExpiresMs int64) (w *Waiter) {
	// Waiters go first. They may hold locks elsewhere, whereas a placeholder holds none.
	if first, ok := s.queue.Next(); ok {
		w = first.Value
	} else if s.restarts.ready(&s.queue) {
		w = t.giveTurn(s, turnExpiresMs)
	} else {
		return nil
	}
	s.resumed++
	t.forget(s, w)
	return w
}

// Cancel removes the waiters that match, and calls the end callback for
// each. The caller must wake their entries.
func (t *Table) Cancel(match func(*Waiter) bool, end func(*Waiter, *Entry)) {
	for _, s := range t.entries {
		for _, w := range s.remove(match) {
			t.forget(s, w)
			end(w, s)
		}
	}
}

// remove removes and returns the waiters and placeholders that match.
func (s *Entry) remove(match func(*Waiter) bool) []*Waiter {
	return append(s.restarts.remove(match), s.queue.Remove(match)...)
}

// waiters yields the waiters and placeholders of the entry.
func (s *Entry) waiters(yield func(*Waiter) bool) {
	for _, w := range s.queue.waiters {
		if !yield(w.Value) {
			return
		}
	}
	for _, w := range s.restarts.placeholders {
		if !yield(w.Value) {
			return
		}
	}
}

// ExpiryMs returns a time in Unix ms before which Expire has nothing to do.
func (t *Table) ExpiryMs() int64 { return t.expiryMs }

// Expire removes the waiters whose txnstate.WaitLimitMs is before nowMs, in order of arrival, and calls the end
// callback for each. It stops early if the pause callback returns true. The caller must wake the
// entries.
func (t *Table) Expire(nowMs int64, pause func() bool, end func(*Waiter, *Entry)) {
	t.expiryMs = math.MaxInt64
	var late []*Waiter
	for w := range t.Waiters() {
		if deadline := txnstate.WaitLimitMs(w.Visit); deadline < nowMs {
			late = append(late, w)
		} else {
			t.expiryMs = min(t.expiryMs, deadline)
		}
	}
	// The output must not depend on the order of the map.
	slices.SortFunc(late, func(a, b *Waiter) int { return cmp.Compare(a.Sequence, b.Sequence) })
	ended, entries := map[*Waiter]bool{}, map[*Entry]bool{}
	for _, w := range late {
		if pause() {
			t.expiryMs = nowMs - 1 // so that the next call continues with the rest
			break
		}
		s := t.entries[w.Key]
		ended[w], entries[s] = true, true
		if w.overdue { // see Contention.ExpiredMs
			s.expiredMs = nowMs
		}
		t.forget(s, w)
		end(w, s)
	}
	for s := range entries { // filter each queue only once, however many of its waiters have expired
		s.remove(func(w *Waiter) bool { return ended[w] })
	}
}

// Waiters returns all waiters, in any order.
func (t *Table) Waiters() iter.Seq[*Waiter] {
	return func(yield func(*Waiter) bool) {
		for _, s := range t.entries {
			for w := range s.waiters {
				if !yield(w) {
					return
				}
			}
		}
	}
}

// Contention describes the queue of an instance.
type Contention struct {
	Key string
	// Overdue is the number of waiters that have waited for long.
	Overdue int
	// Resumed is the number of waiters that have proceeded since the previous call of Contended.
	Resumed uint64
	// MovedMs is when Contended last found that a waiter had proceeded, or 0.
	MovedMs int64
	// ExpiredMs is when an overdue waiter last reached its deadline, or 0. Other waiters do not count, because a client
	// can choose a deadline that no queue could meet.
	ExpiredMs int64
}

// Contended returns the instance with the most waiters that have waited for at least the given duration, measured from
// the first call of Contended that saw them.
func (t *Table) Contended(nowMs int64, limit time.Duration) (worst Contention) {
	for _, s := range t.entries {
		if s.resumed > 0 {
			s.movedMs = nowMs
		}
		c := Contention{Key: s.key, Resumed: s.resumed, MovedMs: s.movedMs, ExpiredMs: s.expiredMs}
		s.resumed = 0
		for w := range s.waiters {
			w.seenMs = cmp.Or(w.seenMs, nowMs)
			if nowMs-w.seenMs >= quantity.CeilMs(limit) {
				w.overdue = true
				c.Overdue++
			}
		}
		// The key breaks ties, so that the report does not change with the order of the map.
		if c.Overdue > worst.Overdue || (c.Overdue == worst.Overdue && c.Key < worst.Key) {
			worst = c
		}
	}
	return worst
}

// WaiterBytes returns the size of all waiting visits.
func (t *Table) WaiterBytes() int64 { return t.waiterBytes }

// WaiterBytesOn returns the size of the visits that wait for an instance.
func (t *Table) WaiterBytesOn(key string) int64 {
	if s := t.entries[key]; s != nil {
		return s.waiterBytes
	}
	return 0
}

// HasWaiters reports whether at least n of the waiters and placeholders of an instance match.
func (t *Table) HasWaiters(key string, n int, match func(*Waiter) bool) bool {
	s := t.entries[key]
	if s == nil || len(s.queue.waiters)+len(s.restarts.placeholders) < n { // the usual case, which needs no pass over the queue
		return false
	}
	for w := range s.waiters {
		if match(w) {
			n--
		}
	}
	return n <= 0
}

// forget deletes the state record of a waiter and stops counting its size.
func (t *Table) forget(s *Entry, w *Waiter) {
	t.waiterBytes -= w.bytes
	s.waiterBytes -= w.bytes
	t.log.Set(w.stateKey(), nil)
}
