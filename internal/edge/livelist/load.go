package livelist

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// loadQueries limits a tracker's concurrent queries, because plain lists use the same connections.
	loadQueries = 2
	// A load fails after between minHidden and twice as many rows that a custom rule hides. The limit is random, so
	// that the failure does not reveal an exact count.
	minHidden = 5000
)

// snapshot is the beginning of a list as the database has it.
type snapshot struct {
	// entries holds the members up to bound, except for those in the tail. If bound is nil, there are no others.
	entries []entry
	bound   pgtype.SortKey
	at      storageapi.Position
	// floor is the tail's floor before the query.
	floor cut
}

// load starts to fill a window from the database, unless that is under way. mu must be held.
func (t *tracker) load(w *window) {
	if w.loading || t.ctx.Err() != nil {
		return
	}
	w.loading = true
	t.loads.Go(func() {
		if err := t.fill(w); err != nil {
			t.mu.Lock()
			defer t.mu.Unlock()
			w.loading = false
			if !w.current { // a window that has only reached its maximum age can do without the database until next time
				t.endWindow(w, err)
			}
		}
	})
}

// fill replaces the entries of a window.
func (t *tracker) fill(w *window) error {
	queued, cancel := context.WithTimeout(w.ctx, admitTimeout)
	defer cancel()
	if t.queries.Acquire(queued, 1) != nil {
		return errQueued()
	}
	defer t.queries.Release(1)
	s, err := t.scan(w)
	if err != nil {
		return err
	}
	at, err := t.cutOf(s.at)
	if err != nil {
		return err
	}
	// The database may be ahead of the tracker. Its rows would then show transactions that the tail has only in part,
	// or not at all.
	if err := t.await(w.ctx, at); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	// Below the floor, a change may be in neither the snapshot nor the tail. If the floor has moved, the tail has
	// overflowed during the load, and may have dropped the changes for which scan has skipped rows.
	if at < t.tail.floor || s.floor != t.tail.floor {
		return t.errBehind()
	}
	if err := w.ctx.Err(); err != nil {
		return err
	}
	first, began := w.state.Load().number == 0, time.Now()
	t.merge(w, s)
	if first { // a load that has overdrawn the budget must still deliver its rows, or every retry would fail too
		w.creator.Charge(time.Since(began))
	} else {
		t.charge(w, began)
	}
	return nil
}

// scan reads rows until they fill the window. It omits those that the tail supersedes, and reads further instead.
func (t *tracker) scan(w *window) (*snapshot, error) {
	ctx, cancel := context.WithTimeout(t.ctx, loadTimeout) // not w.ctx, because canceling a query costs its connection
	defer cancel()
	if first := w.state.Load().number == 0; first {
		ctx = budget.With(ctx, w.creator)
	} else {
		// The database charges only for the time on a connection. Other callers cause the wait for one.
		var cost func() time.Duration
		ctx, cost = budget.WithTab(ctx)
		defer func() { t.chargeRefill(w, cost()) }()
	}
	t.mu.Lock()
	s := &snapshot{floor: t.tail.floor}
	t.mu.Unlock()
	var last pgtype.SortKey
	count, size, hidden := 0, 0, minHidden+rand.N(minHidden) //nolint:gosec // jitter needs no secure randomness
	// take adds a row to the snapshot, and sets its bound once it is full.
	take := func(key string, instance *rkcyv1.Instance, rejected bool) error {
		t.mu.Lock()
		superseded := t.tail.has(key)
		t.mu.Unlock()
		if superseded {
			return nil
		}
		r, err := t.decode(key, instance)
		if err != nil {
			return err
		}
		if !w.includes(r) {
			hidden--
			if hidden < 0 {
				return errTooLarge()
			}
			return nil
		}
		e := w.entryOf(r)
		s.entries = append(s.entries, e)
		if rejected { // it is out of order
			return nil
		}
		if last != nil && w.within(e.sort, last) {
			return txn.Errorf(errcode.Internal, "the database sorts %s %q differently from the edge", t.concern.GetName(), key)
		}
		last, count, size = e.sort, count+1, size+w.sizeOf(r)
		if count == w.capacity || size > maxBytes {
			s.bound = last
		}
		return nil
	}
	var err, failure error
	cfg := t.hub.cfg
	s.at, err = cfg.Database.Scan(ctx, w.Selection, w.capacity, cfg.Rules, w.audience,
		func(key string, instance *rkcyv1.Instance, rejected bool) bool {
			failure = take(key, instance, rejected)
			return failure == nil && s.bound == nil
		})
	if err != nil {
		return nil, err
	}
	return s, failure
}

func (t *tracker) chargeRefill(w *window, cost time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	w.unpaid += cost
	t.charge(w, time.Now())
}

// merge sets the entries of a window from a snapshot and the tail. mu must be held.
func (t *tracker) merge(w *window, s *snapshot) {
	// These instances have changed since scan read them.
	entries := slices.DeleteFunc(s.entries, func(e entry) bool { return t.tail.has(e.key) })
	for _, c := range t.tail.changes {
		if w.includes(c.row) {
			entries = append(entries, w.entryOf(c.row))
		}
	}
	// Beyond the bound, the database has rows that were not read, so the list would have holes.
	entries = slices.DeleteFunc(entries, func(e entry) bool { return !w.within(e.sort, s.bound) })
	slices.SortFunc(entries, func(a, b entry) int { return w.Sorter.Compare(a.sort, b.sort) })
	if len(entries) > w.capacity {
		entries, s.bound = slices.Clone(entries[:w.capacity]), entries[w.capacity-1].sort
	}
	t.index.set(w, entries, s.bound)
	w.loading = false
	t.settle(w)
}

// settle publishes the entries of a window. If it has too few, it keeps its state and refills. mu must be held.
func (t *tracker) settle(w *window) {
	n, exceeded := w.fitting()
	switch {
	// Rows that are too large matter only if the list itself needs them. In the reserve, they are dropped below.
	case exceeded && n <= w.need, w.limit == 0 && n > maxRows:
		t.endWindow(w, errTooLarge())
	// Without a bound, the window has all members, and the list is simply short.
	case n < w.need && w.bound != nil:
		if w.current {
			w.short = time.Now()
		}
		w.current = false
		t.load(w)
	default:
		t.index.truncate(w, max(n, 1))
		if reserved := t.reserve(w); reserved {
			w.publish()
		}
	}
}

// reserve counts the entries of a window toward the memory of its owner. If that has no room, its list ends, and another
// subscriber takes over. reserve returns false if none is left. mu must be held.
func (t *tracker) reserve(w *window) bool {
	size := w.bytes()
	for {
		refused := w.reservation.Resize(admission.ListBytes, size)
		if refused == nil {
			return true
		}
		t.endSubscriber(w, w.owner, refused.Err())
		if len(w.subscribers) == 0 {
			return false
		}
		w.reservation.Release()
		for sub := range w.subscribers {
			w.owner, w.reservation = sub, sub.memory
			break
		}
	}
}

func (t *tracker) errBehind() error {
	return txn.Errorf(errcode.Unavailable,
		"the database is too far behind the log for a live list of %s; try again, and run \"status\" if this persists",
		t.concern.GetName())
}

func errQueued() error {
	return txn.Errorf(errcode.Unavailable, "the list has waited %v for the database; try again", admitTimeout)
}
