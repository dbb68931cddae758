package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A function that misses the cache again and again would be stored and replayed at each miss, which takes quadratic time.
// Its run is parked instead: it stays in memory during the load, and then continues.
//
//	advanceRun ─ the run needs a load ─► park ─► a load waiter ─► resumeRun ─► advanceRun
//	    │                                            │
//	    └─► endRun, as after any run                 └─► rewind: an ordinary load waiter
//
// These invariants make a parked run as safe as one that has not waited:
//
//   - The instances that it has opened are reserved (see locktable.Table.Reserve), so its working copies stay current.
//   - It waits only for loads, never for a transaction, so it cannot be part of a deadlock.
//   - Nothing of its work is in the log, or has left the engine. Its load waiter has the visit as it was before the run, so
//     the run can be dropped at any time, by a crash or by rewind.
//
// See docs/design/transactions.md#parked-runs.

const (
	// functionBytes estimates the stack of a suspended function.
	functionBytes = 32 << 10
	// stepBytes estimates the memory of a call besides its values: the step, its result, its entry and its reservation.
	stepBytes = 1 << 10
)

// parking is the additional state of a run that may be parked.
type parking struct {
	function txnfunc.Coroutine
	// before is a copy of the visit from before the run.
	before *rkcyv1.Visit
	// saved is the model for the run's load waiters, which share its state record. It is nil until the run is parked.
	saved *loadWaiter
	// used lists the entries that have been opened, or have begun to write, since the run was last parked.
	used []*entry
	// reservedIn lists the partitions in which the run has reservations.
	reservedIn []*partition
	// endHold is the result of Budgets.BeginHold, or nil.
	endHold func()
}

// coroutine returns the coroutine for the function of a run. It returns nil if k is nil.
func (k *parking) coroutine() *txnfunc.Coroutine {
	if k == nil {
		return nil
	}
	return &k.function
}

// noteUse notes that e needs a reservation, or a stronger one. k may be nil.
func (k *parking) noteUse(e *entry) {
	if k != nil {
		k.used = append(k.used, e)
	}
}

// mayPark reports whether the next run of v should be prepared for parking. That costs a goroutine, so it is done
// only for a function that keeps missing the cache.
func (x *executor) mayPark(v *rkcyv1.Visit, unit *rkcyv1.Step) bool {
	cfg := &x.env.cfg
	return v.GetReloads() >= cfg.keepAfter && unit.GetFunction() != "" && !cfg.StrictReplay && !x.crashes.watches(v)
}

// newParkableRun begins a run that may wait for loads in memory.
func (x *executor) newParkableRun(p *partition, v *rkcyv1.Visit, unit *rkcyv1.Step, kind txnstate.Kind) *run {
	r := &run{parking: &parking{before: codec.Clone(v)}}
	r.begin(x, p, v, unit, kind)
	return r
}

// advanceRun runs a parkable run until it is parked or has ended.
func (x *executor) advanceRun(r *run) {
	parked := false
	defer func() {
		if !parked { // after a violation or a timeout, Engine.Discard would not find the function
			r.parking.function.Stop()
		}
	}()
	out := x.runTimed(r)
	parked = out.State == txnfunc.Suspended && x.park(r)
	if parked {
		return
	}
	if saved := r.parking.saved; saved != nil { // this batch records what becomes of the run instead
		r.p.state.Set(saved.stateKey, nil)
	}
	// The waiters are woken only after endRun, which has then committed the instances, or has locked them.
	x.unpark(r)
	x.endRun(r, out)
}

// park makes a suspended run wait for the instances that it lacks. It returns false if the run has to end instead.
func (x *executor) park(r *run) bool {
	p, k := r.p, r.parking
	lacking := r.lacking()
	// The visit to an instance whose load has failed reports the error.
	failed := slices.ContainsFunc(lacking, func(e *entry) bool { return x.loader.errOf(e.part, e.key) != nil })
	// The function holds the decoded results too. Half of the limit remains for waiters that cannot do without memory.
	bytes := int64(functionBytes + stepBytes*len(r.v.GetSteps()) + 2*r.callBytes + r.changeBytes)
	hasMemory := p.loads.bytes+bytes <= x.env.waitingLimit(p)/2
	// The batch in which the run ends must have room for its locks, so they must not outgrow any batch.
	if failed || !slices.ContainsFunc(lacking, r.misses) || !hasMemory || !x.out.hasRoom(r.changeBytes) {
		return false
	}
	var fetches []*fetch
	var needed []instanceRef
	for _, e := range lacking {
		needed = append(needed, instanceRef{e.part, e.key})
		if r.misses(e) {
			fetches = append(fetches, x.loader.request(e.part, e.key))
		}
	}
	x.reserve(r)
	r.settle()
	if k.saved == nil {
		k.saved = x.loads.save(p, k.before)
		r.v.Txn.Pending = k.before.GetTxn().GetPending() // saving may have made it pending
	}
	w := *k.saved
	w.run, w.bytes = r, w.bytes+bytes
	x.loads.wait(&w, fetches, needed)
	x.env.stats.Parked++
	return true
}

// settle forgets what must not outlast the wait of a run that is being parked.
func (r *run) settle() {
	steps := r.v.GetSteps()
	for _, s := range steps[r.settled:] {
		if e := r.find(s); e != nil {
			e.blocked, e.awaited = e.part == nil, nil
			e.Decoded = nil // it can be far larger than the results, which are all that the memory limit counts
		}
	}
	for r.settled < len(steps) && steps[r.settled].GetResult() != nil {
		r.settled++
	}
	r.target = nil // if the run has not opened it yet, others may queue for it meanwhile
}

// lacking returns the entries of this engine for which the outstanding calls wait, and that are not open.
func (r *run) lacking() (lacking []*entry) {
	for _, s := range r.v.GetSteps()[r.settled:] {
		if s.GetResult() != nil {
			continue
		}
		e := r.find(s)
		if e != nil && e.awaited != nil {
			e = r.find(e.awaited)
		}
		if e != nil && e.part != nil && e.Committed == nil {
			lacking = append(lacking, e)
		}
	}
	return lacking
}

// reserve reserves the instances that a run has used since it was last parked.
func (x *executor) reserve(r *run) {
	k, cfg := r.parking, &x.env.cfg
	if cfg.disabled.Has(failpoint.Reservations) || cfg.disabled.Has(failpoint.Locks) {
		return
	}
	for _, e := range k.used {
		e.part.locks.Reserve(r.v, e.key, e.write)
		if !slices.Contains(k.reservedIn, e.part) {
			k.reservedIn = append(k.reservedIn, e.part)
		}
	}
	k.used = k.used[:0]
	if k.endHold == nil && len(k.reservedIn) > 0 && x.chargesHold(r.v) {
		k.endHold = cfg.Budgets.BeginHold(r.v.GetTxn())
	}
}

// unpark ends the function and the reservations of a run that will not continue.
func (x *executor) unpark(r *run) {
	k := r.parking
	for _, p := range k.reservedIn {
		p.locks.Unreserve(txnstate.AgeOf(r.v), func(s *locktable.Entry) { x.scheduleWake(p, s) })
	}
	if k.endHold != nil {
		k.endHold()
	}
	x.runner.stopFunction(r.v, r.unit, &k.function)
}

// resumeRun continues the parked run of a waiter whose loads have ended. It returns false if the visit has to be admitted
// again instead, which then deals with the reason.
func (x *executor) resumeRun(w *loadWaiter) bool {
	r := w.run
	cost := x.beginCharge(r.v)
	overBudget := cost.throttleTime > 0 && !isOwed(r.v)
	if overBudget || w.deadlineMs() < x.env.nowMs || !x.crashes.continueAttempt(r.p, r.v) {
		return false
	}
	w.leave()
	x.env.cache.BeginRun()
	x.advanceRun(r)
	x.endCharge(cost)
	return true
}

// rewind drops the parked run of a waiter, if it has one. The visit then runs again from where that run began.
func (x *executor) rewind(w *loadWaiter) {
	if r := w.run; r != nil {
		w.run = nil
		x.unpark(r)
	}
}

// rewindUsers drops the parked runs that depend on p, which the engine is giving up.
func (x *executor) rewindUsers(p *partition) {
	usesPartition := func(w *loadWaiter) bool {
		return w.run != nil && (w.part == p || slices.ContainsFunc(w.run.entries, func(e *entry) bool { return e.part == p }))
	}
	for _, other := range x.env.sorted {
		for _, w := range other.loads.matching(usesPartition) {
			x.rewind(w)
		}
	}
}

// takeFunctions returns the suspended functions of an engine that is being discarded. The caller must stop them.
func (x *executor) takeFunctions() (functions []*txnfunc.Coroutine) {
	for _, p := range x.env.sorted {
		for w := range p.loads.waiters {
			if w.run != nil {
				functions = append(functions, &w.run.parking.function)
				w.run = nil
			}
		}
	}
	for len(x.sagas.kept) > 0 {
		functions = append(functions, shift(&x.sagas.kept).function)
	}
	return functions
}
