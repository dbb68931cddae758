package livequery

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

// keep counts a result that has just been delivered, and makes room for it. hub.mu must be held, as for unkeep and forget.
func (q *query) keep() {
	h := q.hub
	q.unkeep()
	size := 2 * len(q.result.Value) // it is in memory as an event too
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
