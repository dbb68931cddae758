package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A function that lists a thousand instances makes a thousand calls. An entry exists to hold a working copy and to become
// a lock, but a read-only transaction needs no copy, and usually ends without locks. Its plain reads therefore take their
// results straight from the cache, and get entries only if the run is suspended. They are recorded like any other call.
// See docs/design/transactions.md#plain-reads.

// readsPerClock is the number of plain reads for which a run checks its deadline once.
const readsPerClock = 64

// plainRead is a call that has run without an entry.
type plainRead struct {
	step *rkcyv1.Step
	part *partition
}

// allowsPlainReads reports whether a run that has not begun may make plain reads.
func (r *run) allowsPlainReads() bool {
	// Such a run has no write that a read would have to see, neither its own nor in the lock of an earlier visit.
	firstOfReader := r.isolated && !r.resumed && r.unit.GetAccess() == rkcyv1.Access_ACCESS_READ
	return firstOfReader && !r.x.env.logRouting // showRoute needs the entries
}

// readPlainly records and runs the new call s if it is a plain read that need not wait. Otherwise it does nothing, and
// done is false. An error aborts the unit.
func (r *run) readPlainly(s *rkcyv1.Step) (done bool, _ *txn.Error) {
	// A call must not overtake an outstanding one on its instance. The run may yet be suspended, so the batch needs room
	// for the lock.
	if !r.mayReadPlainly || r.outstanding > 0 || !r.x.out.hasRoom(r.changeBytes) {
		return false, nil
	}
	env, key := r.x.env, s.GetKey()
	p := env.ownerOf(s.GetConcern(), key)
	if p == nil {
		return false, nil
	}
	c, err := p.concern.Model.Command(s.GetCommand())
	if err != nil || !c.ReturnsStored(s) {
		return false, nil //nolint:nilerr // try reports it
	}
	// These are the conditions of isAvailable for a transaction that has no claim to the instance yet.
	if p.site.Cancelled(r.v) || r.postpones(s) || p.locks.Ask(r.v, key, false) != locktable.Granted {
		return false, nil
	}
	cached, _ := p.instances.Get(key)
	if cached.Version == 0 { // it needs a load, or the model's error
		return false, nil
	}
	if d := env.cfg.Watchdog; d != nil && (len(r.plainReads)%readsPerClock == 0 || d.TimedOut()) {
		if err := r.checkTime(s); err != nil {
			return true, err
		}
	}
	r.x.runner.started(r.v)
	s.Result = r.Arena().Result(cached.Value, cached.Version)
	r.x.runner.finished(p, c, r.v, s, nil)
	r.plainReads = append(r.plainReads, plainRead{s, p})
	r.changeBytes += env.cfg.sizeOfLock(key, nil)
	if !p.instances.IsRetained(key) { // as in open
		r.hits++
	}
	return true, r.record(s)
}

// openPlainReads gives each plain read of a suspended run its entry, so that its instance is locked, or retained for the
// next run. Nothing has changed in the engine since the read.
func (r *run) openPlainReads() {
	reads, hits := r.plainReads, r.hits
	r.plainReads = nil // or countVisits would count them twice
	for _, read := range reads {
		e := r.find(read.step)
		if e == nil {
			e = r.newEntry(read.step, read.part)
		}
		if e.Committed == nil {
			r.open(e)
		}
	}
	r.hits = hits // they have been counted
}
