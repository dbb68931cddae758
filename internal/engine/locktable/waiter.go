package locktable

import (
	"cmp"
	"iter"
	"math"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/engine/origin"
	"github.com/rocketcycle/rocketcycle/internal/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Waiter is a visit that waits for a lock.
type Waiter struct {
	// Sequence orders the waiters of a partition by arrival.
	Sequence uint64
	Visit    *rkcyv1.Visit
	// Key is the key of the locked instance.
	Key   string
	Write bool
	// Placeholder is set if wait-die aborted the transaction here. Visit is then the first visit of its
	// next attempt, which starts when the placeholder's turn comes.
	Placeholder bool
	// Err is set if the visit was restored from the state log but fails validation in this program
	// version.
	Err    error
	Origin origin.Origin

	bytes int64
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
	t.log.Set(w.stateKey(), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{
		Sequence: w.Sequence, Visit: w.Visit, Key: w.Key, Access: accessOf(w.Write), Placeholder: w.Placeholder,
	}}})
	return t.RestoreWaiter(w)
}

// RestoreWaiter is like Enqueue for a waiter that is already in the state log. Restore the locks
// first, and then the waiters in order.
func (t *Table) RestoreWaiter(w *Waiter) *Entry {
	s, r := t.entry(w.Key), requestOf(w.Visit, w.Write)
	r.Placeholder = w.Placeholder
	if r.Placeholder { // if it overtook the waiter that caused its restart, it would restart forever
		r.SingleRead = false
	}
	s.queue.Enqueue(r, w)
	w.bytes = int64(codec.Size(w.Visit))
	t.waiterBytes += w.bytes
	s.waiterBytes += w.bytes
	t.expiryMs = min(t.expiryMs, protocol.DeadlineMs(w.Visit))
	return s
}

// Next removes and returns the first waiter of an entry if it can proceed. Otherwise it returns nil.
func (t *Table) Next(s *Entry) *Waiter {
	w, ok := s.queue.Next()
	if !ok {
		return nil
	}
	t.forget(s, w.Value)
	return w.Value
}

// Cancel removes the waiters that match, and calls the end callback for
// each. The caller must wake their entries.
func (t *Table) Cancel(match func(*Waiter) bool, end func(*Waiter, *Entry)) {
	for _, s := range t.entries {
		for _, w := range s.queue.Remove(func(w Waiting[*Waiter]) bool { return match(w.Value) }) {
			t.forget(s, w.Value)
			end(w.Value, s)
		}
	}
}

// ExpiryMs returns a time in Unix ms before which Expire has nothing to do.
func (t *Table) ExpiryMs() int64 { return t.expiryMs }

// Expire removes the waiters whose deadline is before nowMs, in order of arrival, and calls the end
// callback for each. It stops early if the pause callback returns true. The caller must wake the
// entries.
func (t *Table) Expire(nowMs int64, pause func() bool, end func(*Waiter, *Entry)) {
	t.expiryMs = math.MaxInt64
	var late []*Waiter
	for w := range t.Waiters() {
		if deadline := protocol.DeadlineMs(w.Visit); deadline < nowMs {
			late = append(late, w)
		} else {
			t.expiryMs = min(t.expiryMs, deadline)
		}
	}
	slices.SortFunc(late, func(a, b *Waiter) int { return cmp.Compare(a.Sequence, b.Sequence) })
	ended, entries := map[*Waiter]bool{}, map[*Entry]bool{}
	for _, w := range late {
		if pause() {
			t.expiryMs = nowMs - 1
			break
		}
		s := t.entries[w.Key]
		ended[w], entries[s] = true, true
		t.forget(s, w)
		end(w, s)
	}
	for s := range entries { // filter each queue only once, however many of its waiters have expired
		s.queue.Remove(func(w Waiting[*Waiter]) bool { return ended[w.Value] })
	}
}

// Waiters returns all waiters, in any order.
func (t *Table) Waiters() iter.Seq[*Waiter] {
	return func(yield func(*Waiter) bool) {
		for _, s := range t.entries {
			for _, w := range s.queue.waiters {
				if !yield(w.Value) {
					return
				}
			}
		}
	}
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
	if s == nil || len(s.queue.waiters) < n {
		return false
	}
	for _, w := range s.queue.waiters {
		if match(w.Value) {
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
