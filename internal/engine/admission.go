package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// arrive is the executor's entry point for a visit, whether it was read from the log or forwarded
// in memory.
func (x *executor) arrive(p *partition, v *rkcyv1.Visit) {
	if v.GetCheckIdempotency() {
		x.checkKey(p, v)
		return
	}
	// Release any locks left by an earlier attempt of this transaction. That attempt has aborted,
	// but a visit forwarded in memory can arrive before the abort marker. In a transaction of several
	// units, an earlier attempt may have committed, so the visit waits for the marker instead.
	for _, l := range p.locks.Of(txn.ID(v.GetTxn().GetId())) {
		if l.Age.Attempt < v.GetAttempt() && protocol.IsIsolated(v.GetTxn()) {
			x.resolveLocks(p, &rkcyv1.Marker{TxnId: v.GetTxn().GetId(), Attempt: l.Age.Attempt})
			break
		}
	}
	if isDelayed(v) && v.GetVisit() == 0 && (v.GetTxn().GetNotBeforeMs() > x.env.nowMs || p.hasBacklog()) {
		x.delay(p, v)
		return
	}
	x.admit(p, v)
}

// admit decides whether a visit that is due runs, waits for a load or a lock, restarts, or is rejected.
func (x *executor) admit(p *partition, v *rkcyv1.Visit) {
	env := x.env
	if v.GetVisit() == 0 && (isDelayed(v) || protocol.IsAccepted(v) && protocol.DeadlineMs(v) < env.nowMs) {
		driver.StartAt(v, env.nowMs)
	}
	var write bool
	var err error
	if protocol.UsesInstance(v) {
		write, err = p.concern.writes(v)
	}
	mayWrite := write || !protocol.IsCommand(v) && v.GetTxn().GetCall().GetAccess() != rkcyv1.Access_ACCESS_READ
	switch _, key := protocol.Instance(v); {
	case err != nil:
		x.rejectUnlessOutdated(p, v, txn.AsError(err))
	case p.site.Cancelled(v):
		x.reject(p, v, protocol.ErrCancelled(v))
	case protocol.WaitLimitMs(v) < env.nowMs:
		x.fail(p, v, driver.Transient, protocol.ErrDeadline(v))
	case mayWrite && protocol.CanShed(v) && env.cache.PinnedBytes() > env.cfg.UnflushedBytes && !deletesUnflushed(p, v):
		x.shed(p, v, "more than %d MiB of changes are waiting for the database, which is this processor's limit; try again later",
			env.cfg.UnflushedBytes>>20)
	case mayWrite && p.keys.completed.Bytes() > env.cfg.IdempotencyBytes && yieldsToOutcomeLimit(p, v):
		x.shed(p, v, "more than %d MiB of outcome records are waiting for the database, which is a partition's limit; try again later",
			env.cfg.IdempotencyBytes>>20)
	default:
		if fetches, needed := x.loads.request(p, v); len(fetches) > 0 {
			x.awaitLoads(p, v, fetches, needed)
		} else if !protocol.UsesInstance(v) || env.cfg.locksOff {
			x.visit(p, v)
		} else {
			x.requestLock(p, v, key, write)
		}
	}
}

// checkKey checks the idempotency key of a transaction, after a lookup if necessary, and starts the transaction if
// the key is new.
func (x *executor) checkKey(p *partition, v *rkcyv1.Visit) {
	if key := v.GetTxn().GetIdempotency().GetKey(); x.loader.needsLookup(p, key) {
		x.awaitLoads(p, v, []*fetch{x.loader.requestLookup(p, key)}, nil)
	} else if first := x.keys.check(p, v); first != nil {
		x.start(p, first)
	}
}

// awaitLoads makes a visit wait for fetches (see loadWaiters.add), or sheds it if too many are waiting.
func (x *executor) awaitLoads(p *partition, v *rkcyv1.Visit, fetches []*fetch, needed []instanceRef) {
	const format = "more than %d MiB of transactions are waiting for the database, which is the limit of a partition; try again later"
	for _, f := range fetches {
		f.forVisit = true
	}
	switch limit := x.env.cfg.waitingBytes; {
	case p.loads.bytes <= limit || !protocol.CanShed(v):
		x.loads.add(p, v, fetches, needed)
	case v.GetCheckIdempotency():
		x.env.stats.Shed++
		x.keys.reject(p, v, txn.Errorf(errcode.ResourceExhausted, format, limit>>20).With(errdetail.Outcome, errdetail.OutcomeUnknown))
	default:
		x.shed(p, v, format, limit>>20)
	}
}

// resumeLoaded continues a visit that has waited for the database.
func (x *executor) resumeLoaded(w *loadWaiter) {
	if w.removed {
		return
	}
	w.remove()
	x.out.origin = w.origin
	x.out.origin.Follow(w.visit)
	switch {
	case w.err != nil:
		x.rejectInvalid(w.part, w.visit, w.err)
	case w.visit.GetCheckIdempotency():
		x.checkKey(w.part, w.visit)
	default:
		x.admit(w.part, w.visit)
	}
}

// rejectOverdue fails a visit whose deadline has passed while it waited for the database.
func (x *executor) rejectOverdue(p *partition, v *rkcyv1.Visit) {
	if !v.GetCheckIdempotency() {
		x.fail(p, v, driver.Transient, protocol.ErrDeadline(v))
		return
	}
	x.keys.respondError(p, v, txn.Errorf(errcode.Unavailable,
		"the deadline passed before the database had been searched for idempotency key %q; retry with the same key",
		v.GetTxn().GetIdempotency().GetKey()).With(errdetail.Outcome, errdetail.OutcomeUnknown))
}

// yieldsToOutcomeLimit reports whether v is rejected while p has too many outcome records. Holding locks does not exempt
// it, because the record goes to the last partition of a transaction, and the first one may have none. A deletion that has
// begun continues; see deletesUnflushed.
func yieldsToOutcomeLimit(p *partition, v *rkcyv1.Visit) bool {
	if protocol.CanShed(v) {
		return !deletesUnflushed(p, v)
	}
	return !protocol.HasEffects(v) && v.GetTxn().GetCall().GetCommand() != txn.CommandDelete
}

// deletesUnflushed reports whether v deletes an instance that is waiting for the database. That pins no further
// instance, and ends the wait if the database is stalled because it rejects the instance's row.
func deletesUnflushed(p *partition, v *rkcyv1.Visit) bool {
	s := protocol.Target(v)
	_, unflushed := p.instances.LastChange(s.GetKey())
	return protocol.IsCommand(v) && s.GetCommand() == txn.CommandDelete && unflushed
}

// shed rejects a visit because a memory limit is reached.
func (x *executor) shed(p *partition, v *rkcyv1.Visit, format string, args ...any) {
	x.fail(p, v, driver.Shed, txn.Errorf(errcode.ResourceExhausted, format, args...))
}

// requestLock applies wait-die to a visit.
func (x *executor) requestLock(p *partition, v *rkcyv1.Visit, key string, write bool) {
	limit := x.env.cfg.waitingBytes
	switch decision := p.locks.Ask(v, key, write); {
	case decision == locktable.Granted:
		x.visit(p, v)
	case write && x.env.fillsEdge(p, v, key):
		x.env.stats.Shed++
		x.reject(p, v, protocol.StepError(txn.Errorf(errcode.ResourceExhausted,
			"%d transactions of this edge are waiting to write %s %q, which is the limit for one instance; try again later",
			x.env.cfg.EdgeWaiters, p.concern.Name(), key), protocol.Target(v)))
	case decision == locktable.Die:
		x.env.stats.Restarts++
		if target := protocol.Target(v); write && hasRead(v, target) { // take the exclusive lock first next time
			hint := protocol.Hint(target)
			hint.Access = rkcyv1.Access_ACCESS_WRITE
			v.Upgrades = append(v.Upgrades, hint)
		}
		x.restartInTurn(p, v, key, write)
	case protocol.CanShed(v) && p.locks.WaiterBytes() > limit:
		x.shed(p, v, "more than %d MiB of transactions are waiting for locks, which is the limit of a partition; try again later",
			limit>>20)
	case protocol.CanShed(v) && p.locks.WaiterBytesOn(key) > limit/4: // leave room for waiters on other instances
		x.shed(p, v, "more than %d MiB of transactions are waiting for %s %q, which is the limit for one instance; try again later",
			limit/4>>20, p.concern.Name(), key)
	default:
		x.env.stats.LockWaits++
		if s := x.enqueue(p, &locktable.Waiter{Visit: v, Key: key, Write: write}); s.Ready() { // a reader has overtaken a writer
			x.scheduleWake(p, s)
		}
	}
}

// restartInTurn aborts the attempt of v, which has lost an instance of p to another transaction. The next attempt starts
// when its turn comes there.
func (x *executor) restartInTurn(p *partition, v *rkcyv1.Visit, key string, write bool) {
	// The transaction keeps the turns that it has. The placeholders behind it would only follow it here, at the price
	// of an attempt each.
	next := protocol.Restart(v)
	next.Turns, v.Turns = v.Turns, nil
	x.release(v, false)
	// Its turn may come at once, if only the locks that it has just released were in the way.
	x.scheduleWake(p, x.enqueue(p, &locktable.Waiter{Visit: next, Key: key, Write: write, Placeholder: true}))
}

// hasRoomToWait reports whether the waiters of p, and those of one of its instances, are within the limits of requestLock.
func (env *environment) hasRoomToWait(p *partition, key string) bool {
	return p.locks.WaiterBytes() <= env.cfg.waitingBytes && p.locks.WaiterBytesOn(key) <= env.cfg.waitingBytes/4
}

// fillsEdge reports whether the edge of v already waits for as many writers of an instance as it may. Unlike other
// limits, this one applies to transactions that hold locks too, because they reach a hot instance last.
func (env *environment) fillsEdge(p *partition, v *rkcyv1.Visit, key string) bool {
	limit, edge := env.cfg.EdgeWaiters, v.GetTxn().GetReplyTo().GetEdge()
	return limit > 0 && !protocol.IsAccepted(v) && !protocol.HasEffects(v) &&
		p.locks.HasWaiters(key, limit, func(w *locktable.Waiter) bool {
			return w.Write && w.Visit.GetTxn().GetReplyTo().GetEdge() == edge && !protocol.IsAccepted(w.Visit)
		})
}

// hasRead reports whether a call on the instance of target has already run without a hint that the transaction writes
// that instance. It returns false if v has no room for another upgrade.
func hasRead(v *rkcyv1.Visit, target *rkcyv1.Step) bool {
	return !protocol.ExpectsWrite(v, target) && len(v.GetUpgrades()) < maxUpgrades &&
		slices.ContainsFunc(v.GetSteps(), func(s *rkcyv1.Step) bool { return s.GetResult() != nil && protocol.SameInstance(s, target) })
}

func (x *executor) enqueue(p *partition, w *locktable.Waiter) *locktable.Entry {
	x.out.saveProgress(p, w.Visit)
	w.Sequence, w.Origin = p.nextSequence(), x.out.origin.Suspended()
	return p.locks.Enqueue(w)
}

// wake resumes the waiters of an entry in order, and stops at the first waiter that is still blocked.
func (x *executor) wake(p *partition, s *locktable.Entry) {
	for p.locks.Contains(s) {
		if x.out.mustPause() || x.env.halted {
			x.scheduleWake(p, s)
			return
		}
		if s.Ready() && x.loader.isUntried(p, s.Key()) { // after a takeover, the instance may need loading first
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
		case w.Err != nil:
			x.rejectInvalid(p, v, w.Err)
		case w.Placeholder:
			x.beginTurn(p, v)
		case protocol.WaitLimitMs(v) < x.env.nowMs:
			x.fail(p, v, driver.Transient, protocol.ErrDeadline(v))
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
	if x.env.cfg.turnsOff {
		p.locks.EndTurns(txn.ID(v.GetTxn().GetId()), v.GetAttempt(), func(*locktable.Entry) {})
	}
	protocol.AddTurn(v, p.self)
	x.start(p, v)
}

// accessChanged reports whether a waiter has asked for the wrong kind of lock (shared or exclusive). That
// happens if the waiter was saved by one version of the application and restored by another, in which one of
// the visit's commands has become read-only or has stopped being read-only.
func accessChanged(p *partition, w *locktable.Waiter) bool {
	write, err := p.concern.writes(w.Visit)
	return err == nil && write != w.Write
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
			x.fail(p, w.Visit, driver.Transient, protocol.ErrDeadline(w.Visit))
		}
		x.env.stats.Expired++
		x.scheduleWake(p, s)
	})
}
