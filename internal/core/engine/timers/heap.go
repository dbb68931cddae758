package timers

// An ordering sorts one kind of timerHeap. A timer can be in one heap of each kind.
type ordering interface {
	less(s, t *Timer) bool
	// index returns the field that holds the position of t in the heap, or -1.
	index(t *Timer) *int
}

// byDueTime orders timers by due time, and then by arrival.
type byDueTime struct{}

func (byDueTime) less(s, t *Timer) bool {
	if s.DueMs != t.DueMs {
		return s.DueMs < t.DueMs
	}
	return s.Sequence < t.Sequence
}

func (byDueTime) index(t *Timer) *int { return &t.index }

// byAgenda orders the holders of an instance. Calls that have started precede the others.
type byAgenda struct{}

func (byAgenda) less(s, t *Timer) bool {
	if s.Started() != t.Started() {
		return s.Started()
	}
	return s.holder.order.Before(t.holder.order)
}

func (byAgenda) index(t *Timer) *int { return &t.holder.agendaIndex }

// latestFirst orders holders for eviction.
type latestFirst struct{}

func (latestFirst) less(s, t *Timer) bool { return t.holder.order.Before(s.holder.order) }

func (latestFirst) index(t *Timer) *int { return &t.holder.evictableIndex }

// timerHeap implements heap.Interface.
type timerHeap[O ordering] []*Timer

// first returns the least timer, or nil.
func (h timerHeap[O]) first() *Timer {
	if len(h) == 0 {
		return nil
	}
	return h[0]
}

func (h timerHeap[O]) Len() int { return len(h) }

func (h timerHeap[O]) Less(i, j int) bool {
	var o O
	return o.less(h[i], h[j])
}

func (h timerHeap[O]) Swap(i, j int) {
	var o O
	h[i], h[j] = h[j], h[i]
	*o.index(h[i]), *o.index(h[j]) = i, j
}

func (h *timerHeap[O]) Push(x any) {
	var o O
	t := x.(*Timer)
	*o.index(t) = len(*h)
	*h = append(*h, t)
}

func (h *timerHeap[O]) Pop() any {
	var o O
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last] = nil // a heap can live forever
	*h = (*h)[:last]
	*o.index(t) = -1
	return t
}
