package engine

import (
	"slices"
	"time"
)

const (
	// maxLoadKeys is the largest number of keys in one Load.
	maxLoadKeys = 1000
	// maxLoads limits the concurrent Loads of an engine. One table can have half of them, so
	// that a table that is slow or locked does not delay the others.
	maxLoads = 4
)

// Load is one query of the database, for instances of one Concern, idempotency records or scheduled calls. The caller gets it
// from Engine.Loads, calls Run on any goroutine, and then passes it to Step. Loads may end in any order.
type Load struct {
	// concern is the name of the Concern, or "" if the keys are idempotency keys.
	concern string
	// keys is sorted.
	keys []string
	// listing is like fetch.listing.
	listing bool
	// window is the time for which idempotency records are kept.
	window time.Duration

	// calls, if it is not nil, replaces the fields above.
	calls *callLoad

	// Run sets one of these results.
	rows     Rows
	lookup   KeyLookup
	listings map[string]listing

	// The remaining fields belong to the engine's goroutine.

	// loader is the loader that has started the Load.
	loader  *loader
	queue   *loadQueue
	fetches []*fetch
}

// Run makes the query.
func (l *Load) Run(db Database) {
	switch {
	case l.calls != nil:
		l.calls.calls, l.calls.err = db.LoadCalls(l.calls.query)
	case l.listing:
		l.listings = listAll(db, l.concern, l.keys)
	case l.concern == "":
		l.lookup = db.LoadKeys(l.keys, l.window)
	default:
		l.rows = db.Load(l.concern, l.keys)
	}
}

// loadQueue holds the fetches that wait for a Load of one table.
type loadQueue struct {
	// concern and listing are as in Load.
	concern string
	listing bool
	fetches []*fetch
	// running is the number of the queue's Loads that have not ended.
	running int
}

// loadQueues holds the queues of an engine.
type loadQueues struct {
	// all lists the queues. The queue that started a Load most recently is last.
	all []*loadQueue
	// size and running are the totals of all queues: queued fetches, and running Loads.
	size, running int
}

func (qs *loadQueues) add(concern string, f *fetch) {
	i := slices.IndexFunc(qs.all, func(q *loadQueue) bool { return q.concern == concern && q.listing == f.listing })
	if i < 0 {
		i, qs.all = len(qs.all), append(qs.all, &loadQueue{concern: concern, listing: f.listing})
	}
	qs.all[i].fetches = append(qs.all[i].fetches, f)
	qs.size++
}

// next returns the queue that starts the next Load, or nil.
func (qs *loadQueues) next() *loadQueue {
	if qs.size == 0 || qs.running >= maxLoads {
		return nil
	}
	i := slices.IndexFunc(qs.all, func(q *loadQueue) bool { return len(q.fetches) > 0 && q.running < maxLoads/2 })
	if i < 0 {
		return nil
	}
	q := qs.all[i]
	// The queue goes to the back, so that a busy table cannot starve the others.
	qs.all = append(slices.Delete(qs.all, i, i+1), q)
	return q
}

// Loads returns the queries to start now. Call it after Step and after Tick. The engine limits the number of
// running Loads, and meanwhile collects keys for the next ones.
func (e *Engine) Loads() (loads []*Load) {
	if e.violation != nil {
		return nil
	}
	l := e.loader
	loads, l.callLoads = l.callLoads, nil
	for q := l.queues.next(); q != nil; q = l.queues.next() {
		if load := l.start(q); load != nil {
			loads = append(loads, load)
		}
	}
	return loads
}

// start returns a Load for the oldest fetches of a queue, or nil if none of them is still needed.
func (l *loader) start(q *loadQueue) *Load {
	load := &Load{concern: q.concern, listing: q.listing, loader: l, queue: q}
	for len(q.fetches) > 0 && len(load.keys) < maxLoadKeys {
		l.queues.size--
		switch f := shift(&q.fetches); {
		case f.part.loads.dropped: // its partition has been given up
		case f.forVisit && !f.isAwaited(): // its visits have expired or were shed, so a slow database is spared the work
			l.end(f)
		default:
			load.keys, load.fetches = append(load.keys, f.key), append(load.fetches, f)
		}
	}
	if len(load.keys) == 0 {
		return nil
	}
	slices.Sort(load.keys)
	if q.concern == "" {
		load.window = l.env.cfg.IdempotencyWindow()
	}
	q.running++
	l.queues.running++
	return load
}

// endLoad applies the result of a Load, and schedules the work that has waited for it. It ignores the Load of
// another engine.
func (e *Engine) endLoad(load *Load) {
	l := e.loader
	if load.loader != l { // the worker has replaced its engine during the query
		return
	}
	if load.calls != nil {
		e.env.endCallLoad(load.calls)
		return
	}
	load.queue.running--
	l.queues.running--
	for _, f := range load.fetches {
		if !f.part.loads.dropped { // otherwise the row may be out of date by the time that the partition is owned again
			l.apply(f, load)
			if f.entry != nil { // a lock queue waits in place for this instance; see executor.wake
				e.executor.scheduleWake(f.part, f.entry)
			}
			e.executor.loads.afterFetch(f, load)
		}
	}
}
