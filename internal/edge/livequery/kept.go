package livequery

import (
	"crypto/sha256"
	"fmt"
)

// A result is not masked, so its size may be hidden from its subscribers, and must not decide whether one is refused. Large
// results therefore count toward nobody's share. The hub keeps the latest ones and forgets the others, which most watchers
// have shown by then. For a watcher that has not, the query runs again. See
// docs/design/live-queries.md#subscribers-pay-for-their-events.

const (
	// smallResultBytes is the memory that each query reserves. It covers the query's goroutine, and a result that is never
	// forgotten.
	smallResultBytes = 4 << 10
	// maxKeptBytes limits the memory of all larger results.
	maxKeptBytes = 32 << 20
)

type digest [sha256.Size]byte

// size returns the memory of r, which is there as an event too while its watchers show it.
func (r *Result) size() int { return 2 * len(r.Value) }

// identify sets the sum of a result that may be forgotten. That takes too long to hold hub.mu.
func (r *Result) identify() {
	if r.size() <= smallResultBytes {
		return
	}
	h := sha256.New()
	for _, role := range r.Roles {
		_, _ = fmt.Fprintf(h, "%q%q", role.GetTenant(), role.GetRole())
	}
	_, _ = fmt.Fprintf(h, "%d:", r.Version)
	_, _ = h.Write(r.Value)
	r.sum = digest(h.Sum(nil))
}

// keep counts a result that has just been delivered, and makes room for it. hub.mu must be held, as for unkeep and forget.
func (q *query) keep() {
	h := q.hub
	q.unkeep()
	size := q.result.size()
	if size <= smallResultBytes {
		return
	}
	for h.stats.KeptBytes+size > maxKeptBytes && h.kept.Len() > 0 {
		oldest, _ := h.kept.Front().Value.(*query)
		oldest.forget()
	}
	q.kept, q.keptBytes = h.kept.PushBack(q), size
	h.stats.KeptBytes += size
}

func (q *query) unkeep() {
	if q.kept != nil {
		q.hub.kept.Remove(q.kept)
		q.hub.stats.KeptBytes -= q.keptBytes
		q.kept = nil
	}
}

// forget frees the result. The query stays current, and its watchers keep any signal that they have a result to show.
func (q *query) forget() {
	q.unkeep()
	q.result = nil
	for w := range q.watchers {
		w.result = nil
	}
}
