package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// arrive is the executor's entry point for a visit, whether it was read from the log or forwarded
// in memory.
func (x *executor) arrive(p *partition, v *rkcyv1.Visit) {
	// The key comes before everything else, because a retry must get the stored response without running again.
	if v.GetCheckIdempotency() {
		x.checkKey(p, v)
		return
	}
	// Release any locks left by an earlier attempt of this transaction. That attempt has aborted,
	// but a visit forwarded in memory can arrive before the abort marker. In a transaction of several
	// units, an earlier attempt may have committed, so the visit waits for the marker instead.
	for _, l := range p.locks.Of(txn.ID(v.GetTxn().GetId())) {
		if l.Age.Attempt < v.GetAttempt() && txnstate.IsIsolated(v.GetTxn()) {
			x.resolveLocks(p, &rkcyv1.Marker{TxnId: v.GetTxn().GetId(), Attempt: l.Age.Attempt})
			break
		}
	}
	// Even work whose start time has come waits while a new owner reads its backlog. That may hold a cancellation
	// that was sent in good time.
	awaitsStart := isDelayed(v) && v.GetVisit() == 0
	if awaitsStart && (v.GetTxn().GetNotBeforeMs() > x.env.nowMs || p.hasBacklog()) {
		x.delay(p, v)
		return
	}
	x.admit(p, v)
}

// admit decides whether a visit that is due runs, waits for a load or a lock, restarts, or is rejected.
func (x *executor) admit(p *partition, v *rkcyv1.Visit) {
	env := x.env
	// Nobody would retry accepted work, so the time that it has lost to an outage or a late timer must not count. Its
	// timeout starts now.
	overdue := txnstate.IsAccepted(v) && txnstate.DeadlineMs(v) < env.nowMs
	if v.GetVisit() == 0 && (isDelayed(v) || overdue) {
		driver.StartAt(v, env.nowMs)
	}
	kind := txnstate.KindOf(v)
	write, err := p.concern.writes(v, kind)
	// A function can write any instance, whatever it does to this one, unless it is declared read-only.
	writesElsewhere := !kind.Command && v.GetTxn().GetCall().GetAccess() != rkcyv1.Access_ACCESS_READ
	mayWrite := write || writesElsewhere
	// Changes and outcome records stay in memory until the database has them. While it lags, only refusing writes
	// bounds that memory. Reads continue.
	tooManyChanges := env.hasTooManyChanges()
	tooManyOutcomes := p.keys.completed.Bytes() > env.outcomeLimit(p)
	switch {
	case err != nil: // this program lacks one of the commands
		x.rejectUnlessOutdated(p, v, txn.AsError(err))
	case p.site.Cancelled(v): // the cancellation has reached this partition before the visit
		x.reject(p, v, txnstate.ErrCancelled(v))
	case txnstate.WaitLimitMs(v) < env.nowMs:
		x.fail(p, v, driver.Transient, txnstate.ErrDeadline(v))
	case mayWrite && tooManyChanges && txnstate.CanShed(v) && !deletesUnflushed(p, v):
		x.shed(p, v, "more than %d MiB of changes are waiting for the database, which is this processor's limit",
			env.cfg.UnflushedBytes>>20)
	case mayWrite && tooManyOutcomes && yieldsToOutcomeLimit(p, v):
		x.shed(p, v, "more than %d MiB of outcome records are waiting for the database, which is a partition's limit",
			env.outcomeLimit(p)>>20)
	case !kind.Isolated && env.refusesSaga(p, v):
		x.shedSaga(p, v)
	default:
		x.acquire(p, v, kind, write)
	}
}

// acquire gets an admitted visit its instance. The load precedes the lock, so that the instance is not locked while
// the database is read.
func (x *executor) acquire(p *partition, v *rkcyv1.Visit, kind txnstate.Kind, write bool) {
	fetches, needed := x.loads.request(p, v, kind)
	switch {
	case len(fetches) > 0:
		x.awaitLoads(p, v, fetches, needed)
	case kind.Needed == nil, x.env.cfg.disabled.Has(failpoint.Locks):
		// A function that has yet to name an instance, or a saga between its steps, has nothing to lock. A run checks
		// the locks of the instances that it calls.
		x.visit(p, v)
	default:
		x.requestLock(p, v, kind.Needed, write)
	}
}

// checkKey checks the idempotency key of a transaction, after a lookup if necessary, and starts the transaction if
// the key is new.
func (x *executor) checkKey(p *partition, v *rkcyv1.Visit) {
	if key := v.GetTxn().GetIdempotency().GetKey(); x.loader.needsLookup(p, key) {
		x.awaitLoads(p, v, []*fetch{x.loader.requestLookup(p, key)}, nil)
		return
	}
	cost := x.beginCharge(v)
	var overBudget *txn.Error
	if cost.throttleTime > 0 && !isOwed(v) {
		overBudget = budget.Exhausted(cost.throttleTime)
	}
	if first := x.keys.check(p, v, overBudget); first != nil {
		x.start(p, first)
		return
	}
	// The coordinator answers the request, now or when the key's transaction ends. A retry runs nothing, but its response
	// is journaled again, and can be far larger than the request.
	if overBudget != nil {
		x.throttle(v, quantity.CeilUnixMs(cost.began.Add(cost.throttleTime)))
	}
	x.endCharge(cost)
}

// awaitLoads makes a visit wait for fetches (see loadWaiters.wait), or sheds it if too many are waiting.
func (x *executor) awaitLoads(p *partition, v *rkcyv1.Visit, fetches []*fetch, needed []instanceRef) {
	const format = "more than %d MiB of transactions are waiting for the database, which is the limit of a partition"
	for _, f := range fetches { // also if the visit is shed, so that they are dropped
		f.forVisit = true
	}
	switch limit := x.env.waitingLimit(p); {
	case p.loads.bytes <= limit || !txnstate.CanShed(v):
		// A transaction with locks or effects may exceed the limit. Shedding it would waste the work that it has done.
		x.loads.wait(x.loads.save(p, v), fetches, needed)
	case v.GetCheckIdempotency():
		// Without the lookup, we cannot tell whether an earlier request with this key has taken effect.
		x.env.stats.Shed++
		x.keys.reject(p, v, txnstate.ErrOverloaded(format, limit>>20).With(errdetail.Outcome, errdetail.OutcomeUnknown))
	default:
		x.shed(p, v, format, limit>>20)
	}
}

// resumeLoaded continues a visit that has waited for the database.
func (x *executor) resumeLoaded(w *loadWaiter) {
	if w.removed { // meanwhile it has expired or been cancelled, or its partition has been given up
		return
	}
	x.out.origin = w.origin
	x.out.origin.Follow(w.visit)
	resumed := w.run != nil && x.resumeRun(w)
	if resumed {
		return
	}
	x.rewind(w)
	w.remove()
	switch {
	case w.err != nil: // it was restored from the state of an owner with another version of the application
		x.rejectInvalid(w.part, w.visit, w.err)
	case w.visit.GetCheckIdempotency():
		x.checkKey(w.part, w.visit)
	default:
		// A load waiter has no place in any lock queue, and the limits and locks may have changed, so it starts over.
		x.admit(w.part, w.visit)
	}
}

// rejectOverdue fails a visit whose deadline has passed while it waited for the database.
func (x *executor) rejectOverdue(w *loadWaiter) {
	x.rewind(w)
	p, v := w.part, w.visit
	if !v.GetCheckIdempotency() {
		x.fail(p, v, driver.Transient, txnstate.ErrDeadline(v))
		return
	}
	// This may be the retry of a request that has committed, so the error must not say that nothing took effect.
	x.keys.respondError(p, v, txn.Errorf(errcode.Unavailable,
		"the deadline passed before the database had been searched for the idempotency key; retry with the same key").
		With(errdetail.Outcome, errdetail.OutcomeUnknown))
}

// yieldsToOutcomeLimit reports whether v is rejected while p has too many outcome records. Holding locks does not exempt
// it, because the record goes to the last partition of a transaction, and the first one may have none. A deletion that has
// begun continues; see deletesUnflushed.
func yieldsToOutcomeLimit(p *partition, v *rkcyv1.Visit) bool {
	if txnstate.CanShed(v) {
		return !deletesUnflushed(p, v)
	}
	// The deletion may be the one that unblocks the database. Only its first partition can tell, and has admitted it.
	return !txnstate.HasEffects(v) && v.GetTxn().GetCall().GetCommand() != txn.CommandDelete
}

// deletesUnflushed reports whether v deletes an instance that is waiting for the database. That pins no further
// instance, and ends the wait if the database is stalled because it rejects the instance's row.
func deletesUnflushed(p *partition, v *rkcyv1.Visit) bool {
	s := txnstate.Target(v)
	return txnstate.IsCommand(v) && s.GetCommand() == txn.CommandDelete && p.instances.IsUnflushed(s.GetKey())
}

// shed rejects a visit because a memory limit is reached.
func (x *executor) shed(p *partition, v *rkcyv1.Visit, format string, args ...any) {
	x.fail(p, v, driver.Shed, txnstate.ErrOverloaded(format, args...))
}

// requestLock applies wait-die to a visit.
func (x *executor) requestLock(p *partition, v *rkcyv1.Visit, target *rkcyv1.Step, write bool) {
	key := target.GetKey()
	switch decision := p.locks.Ask(v, key, write); {
	case decision == locktable.Granted:
		// No lock is recorded yet. The visit needs one only if its run is suspended.
		x.visit(p, v)
	case write && x.env.fillsEdge(p, v, key):
		// This precedes Die, because a restart placeholder occupies its edge just as a waiter does.
		x.env.stats.Shed++
		x.reject(p, v, txnstate.StepError(txn.Errorf(errcode.ResourceExhausted,
			"%d transactions of this edge are waiting to write %s %q, which is the limit for one instance; try again later",
			x.env.cfg.EdgeWaiters, p.concern.Name(), key), target))
	case decision == locktable.Die:
		// The transaction holds locks and would wait for an older one, which could close a cycle.
		x.env.stats.Restarts++
		// It has died while upgrading a shared lock. The next attempt takes the exclusive lock with its first read, or
		// it would die here again.
		if write && hasRead(v, target) {
			hint := txnstate.Hint(target)
			hint.Access = rkcyv1.Access_ACCESS_WRITE
			v.Upgrades = append(v.Upgrades, hint)
		}
		x.restartInTurn(p, v, key, write)
	default:
		x.awaitLock(p, v, key, write)
	}
}

// awaitLock queues a visit for a lock, or sheds it if too many are waiting.
func (x *executor) awaitLock(p *partition, v *rkcyv1.Visit, key string, write bool) {
	// A transaction with locks or effects may exceed the limits. Shedding it would waste the work that it has done.
	if txnstate.CanShed(v) {
		if err := x.env.checkRoomToWait(p, key); err != nil {
			x.fail(p, v, driver.Shed, err)
			return
		}
	}
	x.env.stats.LockWaits++
	s := x.enqueue(p, &locktable.Waiter{Visit: v, Key: key, Write: write})
	// An older reader may have queued ahead of a writer while only readers hold the lock. It can run at once, but no
	// release is due that would wake it.
	if s.Ready() {
		x.scheduleWake(p, s)
	}
}

// restartInTurn aborts the attempt of v, which has lost an instance of p to another transaction. The next attempt starts
// when its turn comes there.
func (x *executor) restartInTurn(p *partition, v *rkcyv1.Visit, key string, write bool) {
	// The transaction keeps the turns that it has. The placeholders behind it would only follow it here, at the price
	// of an attempt each.
	next := txnstate.Restart(v)
	next.Turns, v.Turns = v.Turns, nil
	x.release(v, false)
	// Its turn may come at once, if only the locks that it has just released were in the way.
	x.scheduleWake(p, x.enqueue(p, &locktable.Waiter{Visit: next, Key: key, Write: write, Placeholder: true}))
}

// checkRoomToWait returns an error if the waiters of p, or those of one of its instances, exceed their memory limit.
func (env *environment) checkRoomToWait(p *partition, key string) *txn.Error {
	instanceLimit := env.cfg.waitingBytes / 4
	switch limit := env.waitingLimit(p); {
	case p.locks.WaiterBytes() > limit:
		return txnstate.ErrOverloaded(
			"more than %d MiB of transactions are waiting for locks, which is the limit of a partition", limit>>20)
	case p.locks.WaiterBytesOn(key) > instanceLimit: // leave room for waiters on other instances
		return txn.Errorf(errcode.ResourceExhausted,
			"more than %d MiB of transactions are waiting for %s %q, which is the limit for one instance; try again later",
			instanceLimit>>20, p.concern.Name(), key)
	}
	return nil
}

// fillsEdge reports whether the edge of v already waits for as many writers of an instance as it may. Unlike other
// limits, this one applies to transactions that hold locks too, because they reach a hot instance last.
func (env *environment) fillsEdge(p *partition, v *rkcyv1.Visit, key string) bool {
	limit, edge := env.cfg.EdgeWaiters, v.GetTxn().GetReplyTo().GetEdge()
	// No caller would retry accepted work, and a saga with effects would have to be undone.
	if limit <= 0 || txnstate.IsAccepted(v) || txnstate.HasEffects(v) {
		return false
	}
	return p.locks.HasWaiters(key, limit, func(w *locktable.Waiter) bool {
		return w.Write && w.Visit.GetTxn().GetReplyTo().GetEdge() == edge && !txnstate.IsAccepted(w.Visit)
	})
}

// hasRead reports whether a call on the instance of target has already run without a hint that the transaction writes
// that instance. It returns false if v has no room for another upgrade.
func hasRead(v *rkcyv1.Visit, target *rkcyv1.Step) bool {
	return !txnstate.ExpectsWrite(v, target) && len(v.GetUpgrades()) < maxUpgrades &&
		slices.ContainsFunc(v.GetSteps(), func(s *rkcyv1.Step) bool { return s.GetResult() != nil && txnstate.SameInstance(s, target) })
}

func (x *executor) enqueue(p *partition, w *locktable.Waiter) *locktable.Entry {
	// If each waiter held the lock for several hops, a contended instance would serve one transaction in several commits.
	if x.env.logRouting {
		w.Visit.InPlace = true
	}
	// A database must not get the finished steps of a saga without a record from which a recovery could continue it.
	x.out.saveProgress(p, w.Visit)
	w.Sequence, w.Origin = p.nextSequence(), x.out.origin.Suspended()
	return p.locks.Enqueue(w)
}

// wake resumes the waiters of an entry in order, and stops at the first waiter that is still blocked.
func (x *executor) wake(p *partition, s *locktable.Entry) {
	// Wakeups are queued, so an earlier one may have emptied and freed the entry.
	for p.locks.Contains(s) {
		if x.out.mustPause() || x.env.halted {
			// The release that has caused this wakeup will not recur, so keep the wakeup for the next batch.
			x.scheduleWake(p, s)
			return
		}
		// A takeover restores waiters without their instance, and placeholders may be waiting for its load. The whole
		// queue then waits in place, which keeps its order. The end of the load wakes it again.
		if s.Ready() && x.loader.isUntried(p, s.Key()) {
			x.loader.request(p, s.Key()).entry = s
			return
		}
		w := p.locks.Next(s, x.env.nowMs+x.env.cfg.turnMs)
		if w == nil {
			break
		}
		v := w.Visit
		x.out.origin = w.Origin
		x.out.origin.Follow(v)
		switch {
		case w.Err != nil: // it was restored from the state of an owner with another version of the application
			x.rejectInvalid(p, v, w.Err)
		case w.Placeholder:
			x.beginTurn(p, v)
		case !s.TryStart(v, x.env.nowMs):
			// Waiters expire only on a tick. One that started this late would take locks, and then miss its deadline.
			x.fail(p, v, driver.Transient, txnstate.ErrDeadline(v))
		case accessChanged(p, w):
			x.admit(p, v)
		default:
			x.visit(p, v)
		}
	}
	p.locks.Free(s)
}

// beginTurn starts the attempt of a placeholder that has got its turn in p.
func (x *executor) beginTurn(p *partition, v *rkcyv1.Visit) {
	if x.env.cfg.disabled.Has(failpoint.Turns) {
		p.locks.EndTurns(txn.ID(v.GetTxn().GetId()), v.GetAttempt(), func(*locktable.Entry) {})
	}
	// The attempt may take no lock in p. The visit notes the turn, so that p gets a marker nevertheless.
	txnstate.AddTurn(v, p.self)
	x.start(p, v)
}

// accessChanged reports whether a waiter has asked for the wrong kind of lock (shared or exclusive). That
// happens if the waiter was saved by one version of the application and restored by another, in which one of
// the visit's commands has become read-only or has stopped being read-only.
func accessChanged(p *partition, w *locktable.Waiter) bool {
	write, err := p.concern.writes(w.Visit, txnstate.KindOf(w.Visit))
	return err == nil && write != w.Write // if the command is gone, the run reports that
}

// expireWaiters rejects the waiters whose deadline has passed, until the batch is full.
func (x *executor) expireWaiters(p *partition) {
	if p.locks.ExpiryMs() >= x.env.nowMs || x.out.isFull() {
		return
	}
	p.locks.Expire(x.env.nowMs, x.out.mustPause, func(w *locktable.Waiter, s *locktable.Entry) {
		if w.Err != nil {
			x.rejectInvalid(p, w.Visit, w.Err)
		} else {
			x.fail(p, w.Visit, driver.Transient, txnstate.ErrDeadline(w.Visit))
		}
		x.env.stats.Expired++
		x.scheduleWake(p, s) // an expired writer may have held up readers behind it
	})
}

// shares returns the factor by which the limits of a partition are multiplied. It is above 1 if the Concern has fewer
// partitions than Config.MinShares, so that saving partitions costs no capacity.
func (env *environment) shares(p *partition) int64 {
	n := max(p.concern.Partitions, 1)
	return int64(max((env.cfg.MinShares+n-1)/n, 1))
}

// hasTooManyChanges reports whether the changes that the database lacks have reached their limit. Those of scheduled calls
// get only half of it, because they take memory in addition to the cache.
func (env *environment) hasTooManyChanges() bool {
	return env.cache.PinnedBytes() > env.cfg.UnflushedBytes || env.unflushedCallBytes > env.cfg.UnflushedBytes/2
}

// waitingLimit returns the limit in bytes of a partition's waiters.
func (env *environment) waitingLimit(p *partition) int64 { return env.cfg.waitingBytes * env.shares(p) }

// outcomeLimit returns the limit in bytes of a partition's outcome and idempotency records.
func (env *environment) outcomeLimit(p *partition) int64 {
	return env.cfg.IdempotencyBytes * env.shares(p)
}
