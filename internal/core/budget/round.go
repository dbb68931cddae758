package budget

import "time"

// round makes callers take turns at a worker, whichever edges they use. A worker keeps no queue: it refuses a rerun, and
// the edge tries again. Without rounds, the same callers could win that race every time.
//
// A round lasts until every caller who was waiting when it began has been served, or has given up. The zero value is
// ready to use.
type round struct {
	// owed has the callers for whom the round waits, and next those for whom the next one will. Each has the time after
	// which it is no longer expected.
	owed, next map[uint64]time.Duration
	served     map[uint64]struct{}
}

// hasServed reports whether a caller has had its turn in the current round. It first ends a round that is over.
func (r *round) hasServed(caller uint64, now time.Duration) bool {
	for owed, until := range r.owed {
		if until >= now {
			_, served := r.served[caller]
			return served
		}
		delete(r.owed, owed)
	}
	*r = round{owed: r.next}
	return false
}

func (r *round) serve(caller uint64) {
	delete(r.owed, caller)
	delete(r.next, caller)
	if len(r.owed) == 0 { // the round is over
		return
	}
	if r.served == nil {
		r.served = map[uint64]struct{}{}
	}
	r.served[caller] = struct{}{}
}

// refuse notes that a caller will try again before the given time.
func (r *round) refuse(caller uint64, until time.Duration) {
	if _, ok := r.owed[caller]; ok {
		r.owed[caller] = until
		return
	}
	if r.next == nil {
		r.next = map[uint64]time.Duration{}
	}
	r.next[caller] = until
}
