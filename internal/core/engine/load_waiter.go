package engine

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/origin"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxReloads is the number of times that a unit may start over in order to wait for loads without holding locks.
// Each run can need different instances, so unlimited reloads could starve it.
const maxReloads = 4

// loadWaiter is a visit that waits for the database. It is in no lock queue, so it blocks no transaction and plays no
// part in wait-die. When it resumes, it is admitted like a visit that has just arrived.
type loadWaiter struct {
	part  *partition
	visit *rkcyv1.Visit
	// sequence orders the waiters of a partition by arrival.
	sequence uint64
	stateKey string
	origin   origin.Origin
	// err is set if the visit was restored from the state log but fails validation in this program version.
	err error
	// bytes is the size of the visit and the run.
	bytes int64
	// run is the parked run that has begun with a copy of the visit, or nil; see executor.park.
	run *run

	// retained lists the instances that stay in the cache until the visit resumes.
	retained []instanceRef
	// pending is the number of fetches that the visit still waits for.
	pending int
	// loaded is the result of Config.OnMiss, or nil.
	loaded func(concern string, failed bool)
	// removed is set once the visit has resumed, expired or been cancelled.
	removed bool
}

// deadlineMs returns the time after which the visit is rejected, in Unix ms.
func (w *loadWaiter) deadlineMs() int64 {
	// An invalid visit is rejected as soon as it resumes. Accepted work gets its timeout only after the check of its key.
	if w.err != nil || (w.visit.GetCheckIdempotency() && txnstate.IsAccepted(w.visit)) {
		return never
	}
	return txnstate.WaitLimitMs(w.visit)
}

// partitionLoads holds the fetches and the load waiters of a partition.
type partitionLoads struct {
	// instances and lookups map the keys of instances, and idempotency keys, to their fetches.
	instances, lookups map[string]*fetch
	// listings maps the keys of instances to the fetches of their stored calls.
	listings map[string]*fetch
	waiters  map[*loadWaiter]struct{}
	// bytes is the size of the waiting visits.
	bytes int64
	// expiryMs is a lower bound for the deadlines of the waiters, in Unix ms.
	expiryMs int64
	// timers is the number of due timers that wait for a fetch.
	timers int
	// dropped is set once the engine has released the partition.
	dropped bool
	// deleted is the result of the scan that has built the partition's filter. It covers the keys that the filter lacks.
	deleted logrecord.DeletedVersions
	// failure is the last failed fetch after which accepted work has to be retried.
	failure loadFailure
}

// loadFailure is the failed fetch of an instance or an idempotency key. The zero value means that there is none.
type loadFailure struct {
	key    string
	err    *txn.Error
	timeMs int64
}

// forgetFailure notes that a key no longer holds up accepted work.
func (l *partitionLoads) forgetFailure(key string) {
	if l.failure.key == key {
		l.failure = loadFailure{}
	}
}

func newPartitionLoads() partitionLoads {
	return partitionLoads{
		instances: map[string]*fetch{}, lookups: map[string]*fetch{}, listings: map[string]*fetch{},
		waiters: map[*loadWaiter]struct{}{}, expiryMs: never,
	}
}

func (l *partitionLoads) add(w *loadWaiter) {
	l.waiters[w] = struct{}{}
	l.bytes, l.expiryMs = l.bytes+w.bytes, min(l.expiryMs, w.deadlineMs())
}

// matching returns the waiters that match, in order of arrival.
func (l *partitionLoads) matching(match func(*loadWaiter) bool) (out []*loadWaiter) {
	for w := range l.waiters {
		if match(w) {
			out = append(out, w)
		}
	}
	slices.SortFunc(out, func(a, b *loadWaiter) int { return cmp.Compare(a.sequence, b.sequence) })
	return out
}

// awaitedFetch returns the fetch of an instance if a visit waits for it, and otherwise nil. The instance may have
// reached memory in another way, but later visits must not overtake the waiting ones.
func (l *partitionLoads) awaitedFetch(key string) *fetch {
	if f := l.instances[key]; f != nil && f.isAwaited() {
		return f
	}
	return nil
}

// remove removes a waiter from its partition and the state log.
func (w *loadWaiter) remove() {
	w.part.state.Set(w.stateKey, nil)
	w.leave()
}

// leave removes a waiter from its partition, but keeps its state record.
func (w *loadWaiter) leave() {
	p := w.part
	delete(p.loads.waiters, w)
	p.loads.bytes -= w.bytes
	w.release()
}

func (w *loadWaiter) release() {
	for _, ref := range w.retained {
		ref.part.instances.Release(ref.key)
	}
	w.retained, w.removed = nil, true
}

// loadWaiters holds the visits that wait for the database.
type loadWaiters struct {
	env    *environment
	out    *output
	loader *loader

	// ready lists the waiters that can resume, in order.
	ready []*loadWaiter
	// received is the visit that has just been read from the log, until it has been admitted. Its sender has saved its
	// progress.
	received *rkcyv1.Visit
}

// request requests the instances that a visit to p needs and that are not in memory. If it returns fetches, the visit
// must wait for them, and retain the needed instances.
func (lw *loadWaiters) request(p *partition, v *rkcyv1.Visit, kind txnstate.Kind) (fetches []*fetch, needed []instanceRef) {
	l := lw.loader
	target := kind.Needed
	if target != nil {
		if l.needsLoad(p, v, target) {
			fetches = append(fetches, l.request(p, target.GetKey()))
		} else if f := p.loads.awaitedFetch(target.GetKey()); f != nil {
			// The instance is in memory, but earlier visits still wait for it.
			fetches = append(fetches, f)
		} else if f := p.loads.listings[target.GetKey()]; f != nil && isPage(target) { // see pager.List
			fetches = append(fetches, f)
		}
	}
	// A function that has not begun waits for the prefetches of its hints, because its run would only be discarded. One
	// that has begun holds locks, so it waits only if it cannot continue, and then for all its outstanding calls at once.
	begun := len(v.GetSteps()) > 0
	isFunction := kind.Isolated && !kind.Command
	hinted := isFunction && !begun && l.fetches > 0 && v.GetReloads() < maxReloads
	if own := len(fetches); hinted || (begun && own > 0) {
		for _, steps := range txnstate.Upcoming(v) {
			for _, s := range steps {
				at := lw.env.ownerOfCall(v, s, target)
				if at == nil {
					continue
				}
				// It is retained even if it is cached, or the loads of the others could displace it.
				needed = append(needed, instanceRef{at, s.GetKey()})
				// A hint may be wrong, so it starts a load only if the visit has to wait anyway.
				beingLoaded := at.loads.instances[s.GetKey()] != nil
				if l.needsLoad(at, v, s) && (begun || own > 0 || beingLoaded) {
					fetches = append(fetches, l.request(at, s.GetKey()))
				}
			}
		}
		// The wait counts as a reload, so that hints that keep being evicted cannot hold the visit up forever.
		if hinted && len(fetches) > own {
			v.Reloads++
		}
	}
	if len(fetches) > 0 && target != nil { // or the loads of the others could displace the target
		needed = append(needed, instanceRef{p, target.GetKey()})
	}
	return fetches, needed
}

// save writes the state record of a visit to p that is about to wait, and returns its waiter.
func (lw *loadWaiters) save(p *partition, v *rkcyv1.Visit) *loadWaiter {
	_, key := txnstate.Destination(v, lw.env.cfg.Router)
	// A saga's finished steps must not reach a database without a record from which a recovery could continue. A
	// request that still checks its key may be a duplicate, and must get no such record.
	if !v.GetCheckIdempotency() && v != lw.received {
		lw.out.saveProgress(p, v)
	}
	w := &loadWaiter{part: p, visit: v, sequence: p.nextSequence(), bytes: int64(codec.Size(v))}
	// Include the sequence number in the key, because duplicates of a request may wait for the same lookup.
	visitKey := statelog.VisitKey(statelog.KindLoadWaiter, txn.ID(v.GetTxn().GetId()), v.GetAttempt(), v.GetVisit())
	w.stateKey = string(binary.AppendUvarint([]byte(visitKey), w.sequence))
	if txnstate.IsUnrecorded(v) { // if the worker dies, the edge asks again
		return w
	}
	p.state.Set(w.stateKey, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{
		Sequence: w.sequence, Visit: v, Key: key,
	}}})
	return w
}

// wait makes a waiter from save wait until all the fetches have ended, or one has failed. The needed instances are
// retained meanwhile.
func (lw *loadWaiters) wait(w *loadWaiter, fetches []*fetch, needed []instanceRef) {
	w.origin, w.retained, w.pending = lw.out.origin.Suspended(), needed, len(fetches)
	if onMiss := lw.env.cfg.OnMiss; onMiss != nil {
		w.loaded = onMiss(w.visit)
	}
	for _, ref := range needed {
		ref.part.instances.Retain(ref.key)
	}
	for _, f := range fetches {
		f.forVisit = true
		f.waiters = append(f.waiters, w)
	}
	w.part.loads.add(w)
}

// restore restores a visit that waited for a load of the previous owner. It resumes before any new input, and
// then requests what it needs.
func (lw *loadWaiters) restore(p *partition, stateKey string, s *rkcyv1.SuspendedVisit, err error) {
	w := &loadWaiter{part: p, visit: s.GetVisit(), sequence: s.GetSequence(), stateKey: stateKey, err: err}
	w.bytes = int64(codec.Size(w.visit))
	p.loads.add(w)
	lw.ready = append(lw.ready, w)
}

// afterFetch schedules the timers and load waiters that have waited for a fetch of a load.
func (lw *loadWaiters) afterFetch(f *fetch, load *Load) {
	p := f.part
	p.loads.timers -= len(f.timers)
	for _, t := range f.timers {
		// During the load, the timer may have been removed, or have begun to wait for a call or an operator.
		if p.timers.Contains(t) && !t.Calling && !t.Stuck {
			p.timers.Schedule(t, t.DueMs)
		}
	}
	// A failed lookup needs no shortcut, because it is the only fetch of its waiters.
	failed := !f.lookup && lw.loader.errOf(p, f.key) != nil
	for _, w := range f.waiters {
		w.pending--
		// After one failure the visit resumes at once, because the error is known only until the end of the batch.
		if w.pending == 0 || (w.pending > 0 && failed) { // a negative count means that it has been scheduled
			lw.scheduleResume(w)
			if w.loaded != nil { // also if the visit has expired, or the slowest loads would go unmeasured
				w.loaded(load.concern, failed || load.lookup.Err != nil)
			}
		}
	}
}

// scheduleResume ends the wait of w for its fetches.
func (lw *loadWaiters) scheduleResume(w *loadWaiter) {
	w.pending, lw.ready = 0, append(lw.ready, w)
}

// drop removes the load waiters of a partition that is being released, and resumes those of other
// partitions that wait for its instances.
func (lw *loadWaiters) drop(p *partition) {
	for w := range p.loads.waiters {
		w.release()
	}
	// The fetches of p will never end, so a visit that waited for one would wait until its deadline.
	for _, other := range lw.env.sorted {
		for _, w := range other.loads.matching(func(w *loadWaiter) bool {
			return w.pending > 0 && slices.ContainsFunc(w.retained, func(ref instanceRef) bool { return ref.part == p })
		}) {
			lw.scheduleResume(w)
		}
	}
}

// cancel removes the visits of a transaction that wait for instances in p, if they can be cancelled, and calls end for
// each. The check of an idempotency key continues, because it may belong to the retry of a request that has taken effect.
func (lw *loadWaiters) cancel(p *partition, id txn.ID, end func(*loadWaiter)) {
	for _, w := range p.loads.matching(func(w *loadWaiter) bool {
		return w.err == nil && txn.ID(w.visit.GetTxn().GetId()) == id && !w.visit.GetCheckIdempotency() &&
			lw.env.cfg.driverOf(w.visit).Cancellable(w.visit, false)
	}) {
		w.remove()
		end(w)
	}
}

// expire removes the load waiters whose deadline has passed, and calls end for each, until the batch is full.
func (lw *loadWaiters) expire(p *partition, end func(*loadWaiter)) {
	l, nowMs := &p.loads, lw.env.nowMs
	if l.expiryMs >= nowMs || lw.out.isFull() {
		return
	}
	l.expiryMs = never
	overdue := l.matching(func(w *loadWaiter) bool { return w.deadlineMs() < nowMs })
	for w := range l.waiters {
		if w.deadlineMs() >= nowMs {
			l.expiryMs = min(l.expiryMs, w.deadlineMs())
		}
	}
	for _, w := range overdue {
		if lw.out.mustPause() {
			l.expiryMs = nowMs - 1 // so that the next Tick continues with the rest
			return
		}
		w.remove()
		lw.env.stats.Expired++
		end(w)
	}
}
