package processor

import "sync"

// destinationBacklog is the number of calls that may wait for one destination. Each is a saga in memory, and keeps the
// instance as it was, which may have an address that has since been corrected.
const destinationBacklog = 16

// destinations keeps the instances whose best-effort calls hang from taking all the slots of a callQueue. As in TCP's
// slow start, an instance may have one call in the queue at first, one more after each success, and one again after a
// failure. It is safe for concurrent use.
type destinations struct {
	queue *callQueue

	mu sync.Mutex
	// active has the instances with unfinished calls, by key.
	active map[string]*callWindow
}

// callWindow is the state of one destination.
type callWindow struct {
	// admitted is the number of calls in the queue. No more are added while it is at least size.
	admitted, size int
	waiting        []callFunc
}

// callFunc makes a call, and reports whether it has succeeded. waited is true if it has waited for a slot of the queue.
type callFunc func(waited bool) (succeeded bool)

// do passes a call to the queue as soon as the window of its instance has room. It returns false instead if the backlog
// of that instance is full.
func (ds *destinations) do(key string, call callFunc) (accepted bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	w := ds.active[key]
	if w == nil {
		w = &callWindow{size: 1}
		ds.active[key] = w
	}
	if len(w.waiting) == destinationBacklog {
		return false
	}
	w.waiting = append(w.waiting, call)
	ds.admit(key, w)
	return true
}

// admit fills the window of w. The caller must hold ds.mu.
func (ds *destinations) admit(key string, w *callWindow) {
	for len(w.waiting) > 0 && w.admitted < w.size {
		call := w.waiting[0]
		w.waiting = w.waiting[1:]
		w.admitted++
		ds.queue.do(func(waited bool) { ds.finish(key, w, call(waited)) })
	}
}

func (ds *destinations) finish(key string, w *callWindow, succeeded bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	w.admitted--
	if succeeded {
		// A busy destination can die too, and then keeps its whole window for one timeout.
		w.size = min(w.size+1, max(ds.queue.limit/10, 1))
	} else {
		w.size = 1
	}
	ds.admit(key, w)
	if w.admitted == 0 {
		delete(ds.active, key)
	}
}
