package engine

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simReads models a worker's background reads. A read takes its snapshot some batches after it has started, and its
// result arrives some batches after that. Reads thus overtake each other, and their results can be long out of date.
type simReads struct {
	loads []*simRead[*Load]
	scans []*simRead[*KeyScan]
}

type simRead[T any] struct {
	value T
	// The read takes its snapshot in "readIn" batches, and ends in "endIn" batches.
	readIn, endIn int
}

func newSimRead[T any](s *sim, value T) *simRead[T] {
	r := &simRead[T]{value: value}
	switch n := s.rng.IntN(20); {
	case n < 12, s.database.fast:
	case n < 19:
		r.endIn = 1 + s.rng.IntN(3)
		r.readIn = s.rng.IntN(r.endIn + 1)
	default:
		r.endIn = s.rng.IntN(40)
	}
	return r
}

// advanceReads moves reads one batch ahead or, if calm is true, to their end. It returns those that have not ended.
func advanceReads[T any](reads []*simRead[T], calm bool, read, end func(T)) []*simRead[T] {
	return slices.DeleteFunc(reads, func(r *simRead[T]) bool {
		if r.readIn == 0 || calm && r.readIn > 0 {
			read(r.value)
		}
		r.readIn, r.endIn = r.readIn-1, r.endIn-1
		if r.endIn >= 0 && !calm {
			return false
		}
		end(r.value)
		return true
	})
}

// testDatabase is a Database with the rows in a map, by "concern/key".
type testDatabase struct {
	rows map[string]*rkcyv1.Instance
	// calls is needed only if calls are evicted. If pageCalls is not 0, a query returns at most that many.
	calls     *memstore.Calls
	pageCalls int
	// If down is true, all loads fail. Otherwise only those of the unreadable Concern do.
	down       bool
	unreadable string
	// cause, if not nil, is the error for the instances of the unreadable Concern.
	cause error
	// lookUp is needed only if transactions have idempotency keys.
	lookUp func(keys []string) KeyLookup
}

func errDatabaseDown() error { return txn.Errorf(errcode.Unavailable, "the database is unavailable") }

func (d testDatabase) Load(concern string, keys []string) Rows {
	switch {
	case d.down:
		return Rows{Err: errDatabaseDown()}
	case concern == d.unreadable:
		return Rows{Err: cmp.Or(d.cause, errDatabaseDown())}
	}
	found := map[string]*rkcyv1.Instance{}
	for _, key := range keys {
		found[key] = d.rows[concern+"/"+key]
	}
	return Rows{Instances: found}
}

func (d testDatabase) LoadKeys(keys []string, _ time.Duration) KeyLookup {
	if d.lookUp == nil {
		return KeyLookup{}
	}
	return d.lookUp(keys)
}

func (d testDatabase) LoadCalls(q txnstate.CallQuery) ([]txnstate.StoredCall, error) {
	if d.down || q.Concern == d.unreadable {
		return nil, errDatabaseDown()
	}
	if d.calls == nil {
		return nil, nil
	}
	q.Limit = cmp.Or(d.pageCalls, q.Limit)
	return d.calls.Load(q)
}

// beginLoaded does what Step does before it processes its input, with a database that responds at once.
func (e *Engine) beginLoaded(now time.Time, inputs []*message, db Database) {
	e.env.nowMs = now.UnixMilli()
	e.keys.evict()
	e.prefetch(inputs)
	e.runLoads(db)
	e.begin(now, e.env.configSet)
}

// runLoads runs the requested loads, and reports whether there were any.
func (e *Engine) runLoads(db Database) (loaded bool) {
	for loads := e.Loads(); len(loads) > 0; loads = e.Loads() {
		for _, load := range loads {
			load.Run(db)
			e.endLoad(load)
		}
		loaded = true
	}
	return loaded
}

// resumeLoaded continues the visits that have missed the cache, with a database that responds within the batch.
func (e *Engine) resumeLoaded(db Database) {
	for e.runLoads(db) {
		e.executor.drain()
	}
}

// read does what Step does before it processes its input, and plays the part of the database.
func (cl *simCluster) read(w *simWorker, inputs []*message, calm bool) {
	s, e := cl.sim, w.engine
	e.env.nowMs = s.now.Add(w.skew).UnixMilli()
	if !s.table {
		cl.setTableVersions(e)
	}
	// The reads of the worker's previous engines are still running, so the engine must ignore their results.
	for scan := e.NextKeyScan(); scan != nil; scan = e.NextKeyScan() {
		w.reads.scans = append(w.reads.scans, newSimRead(s, scan))
	}
	w.reads.scans = advanceReads(w.reads.scans, calm, func(scan *KeyScan) { cl.scan(scan, calm) }, e.endKeyScan)
	cl.evictKeys(e)
	db := testDatabase{rows: s.database.rows, down: !calm && s.rng.IntN(50) == 0, unreadable: s.database.unreadable}
	db.lookUp = func(keys []string) KeyLookup { return cl.lookUpKeys(keys, calm) }
	db.calls, db.cause = &s.database.calls, s.database.cause
	if s.scheduled != nil && !calm {
		db.pageCalls = s.rng.IntN(6)
	}
	e.prefetch(inputs)
	if !calm && !s.database.fast {
		cl.readDirectly(w)
	}
	for again := !s.database.held; again; {
		for _, load := range e.Loads() {
			cl.start(w, newSimRead(s, load))
		}
		w.reads.loads = advanceReads(w.reads.loads, calm, func(load *Load) { load.Run(db) }, func(load *Load) {
			cl.forEachRetained(load, func(f *fetch) { f.part.instances.Retain(f.key) })
			s.scheduled.countLoad(load)
			e.endLoad(load)
		})
		again = calm && e.loader.queues.size > 0
	}
	e.begin(s.now.Add(w.skew), nil)
	cl.recordAttempts(e)
}

// readDirectly prefetches a random instance for a wrong hint, slowly, and lets a direct read bring that instance into
// memory first. Transactions can then change it during the load.
func (cl *simCluster) readDirectly(w *simWorker) {
	s, e := cl.sim, w.engine
	concern, key := simConcerns[s.rng.IntN(len(simConcerns))], simKey(s.rng.IntN(s.edge.keys))
	p, row := e.env.ownerOf(concern, key), s.database.rows[concern+"/"+key]
	if p == nil || row.GetVersion() == 0 || p.instances.Peek(key) != nil || e.loader.fetches > 0 || s.rng.IntN(4) > 0 {
		return
	}
	e.loader.request(p, key)
	for _, load := range e.Loads() {
		cl.start(w, &simRead[*Load]{value: load, endIn: s.rng.IntN(100)})
	}
	view := p.instances.View()
	e.loader.offer(p, Offer{View: view, Key: key, Instance: row, Version: view.Lookup(key).Version}, (*cache.Table).Load)
}

func (cl *simCluster) start(w *simWorker, r *simRead[*Load]) {
	cl.forEachRetained(r.value, func(f *fetch) { f.part.instances.Release(f.key) })
	w.reads.loads = append(w.reads.loads, r)
}

// forEachRetained implements simBugs.retentionOff.
func (cl *simCluster) forEachRetained(load *Load, do func(*fetch)) {
	if cl.sim.bugs.retentionOff && load.concern != "" {
		for _, f := range load.fetches {
			do(f)
		}
	}
}

// setTableVersions lets an engine build filters of existing keys, and sometimes makes it discard them.
func (cl *simCluster) setTableVersions(e *Engine) {
	if k := e.loader.filters; k.tableVersions == nil || cl.sim.rng.IntN(200) == 0 {
		tableVersions := map[string]string{}
		for _, c := range cl.sim.concerns {
			tableVersions[c] = k.tableVersions[c] + "x"
		}
		k.update(tableVersions)
	}
}

// scan reads the keys for a scan from the database as it is now.
func (cl *simCluster) scan(scan *KeyScan, calm bool) {
	s := cl.sim
	scan.Failed = s.idempotency.down || !calm && s.rng.IntN(10) == 0
	switch {
	case scan.Failed:
	case scan.Concern == "" && !s.idempotency.scansOff:
		s.idempotency.table.Scan(scan.Generation, scan.Partition.Partition, s.now.Add(-scan.Window), scan.AddTerms)
	case scan.Concern != "" && !s.bugs.tableScansOff:
		var keys []string
		scan.Deleted = logrecord.DeletedVersions{}
		for at, row := range s.database.rows {
			if key, ok := strings.CutPrefix(at, scan.Concern+"/"); ok && row.GetVersion() > 0 {
				keys = append(keys, key)
			} else if ok {
				scan.Deleted.Add(&rkcyv1.Change{Key: key, After: row})
			}
		}
		slices.Sort(keys)
		s.must(scan.AddKeys(keys))
	}
}
