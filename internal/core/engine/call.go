package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file runs one call of a run: it finds the entry of the instance, opens that, and passes the call to the runner.

// try runs a step unless it has to wait. An error aborts the unit. An error that the function may handle is stored
// in the step's result instead.
func (r *run) try(s *rkcyv1.Step) *txn.Error {
	if err := r.checkTime(s); err != nil {
		return err
	}
	r.tried++
	e, err := r.entryOf(s)
	if err != nil || e.blocked { // a call must not overtake an earlier one on its instance
		return err
	}
	c, err := r.commandOf(e.part.concern, s.GetCommand())
	if err != nil {
		return txnstate.StepError(err, s)
	}
	writes := !c.ReadOnly()
	// The edge may have another version of the command. It sends a read more than once, which would repeat the write.
	if writes && r.v.GetTxn().GetReplyTo().GetAsksAgain() {
		return txnstate.StepError(txn.Errorf(errcode.FailedPrecondition,
			"the command was submitted as read-only, but may write%s",
			staffnote.New("it writes in this processor's version; upgrade the edge")), s)
	}
	// If earlier runs show that the function writes this instance, even its first read needs the exclusive lock. Two
	// transactions that shared the lock could not both upgrade it, and one would restart.
	exclusive := writes || e.Committed == nil && r.unit.GetFunction() != "" && txnstate.ExpectsWrite(r.v, s)
	usable := r.hasRoomFor(e) && r.use(e, s, exclusive)
	if !usable {
		e.blocked = true
		return nil
	}
	before := txnstate.StepSize(s)
	// The index of a unique field is updated only after the function has returned. To see the transaction's own writes,
	// a lookup consults the deferred steps in the visit.
	if s.GetCommand() == indextree.CommandLookup {
		r.gather()
	}
	added, err := r.x.runner.run(r, e, c, s)
	if err != nil {
		return txnstate.StepError(err, s)
	}
	if e.awaited != nil { // the call has had no effect
		return r.await(e, s)
	}
	r.outstanding--
	if failure := s.GetResult().GetError(); failure != nil {
		// The function cannot handle the error of an added step. It has not made that call, and the write that caused
		// it must not commit without it.
		if s.GetOwner() != "" {
			return txnstate.ErrorFromProto(failure)
		}
		r.failed = true
	}
	for _, update := range added {
		if err := r.record(update); err != nil {
			return err
		}
	}
	return r.grow(txnstate.StepSize(s) - before)
}

// await handles the call s, which lacks e.awaited. If that is a step that can run here, the call runs again at once. Otherwise
// it runs again after a visit to the awaited instance.
func (r *run) await(e *entry, s *rkcyv1.Step) *txn.Error {
	needed := e.awaited
	if isPage(needed) { // the pager has just found that it is not available
		e.blocked = true
		return nil
	}
	if !slices.Contains(r.v.GetSteps(), needed) {
		if err := r.record(needed); err != nil {
			return err
		}
	}
	e.awaited = nil // the step may be on the same instance
	if err := r.try(needed); err != nil {
		return err
	}
	if needed.GetResult() != nil {
		return r.try(s)
	}
	e.awaited = needed
	e.blocked = true
	return nil
}

// entryOf returns the entry for the instance of a step.
func (r *run) entryOf(s *rkcyv1.Step) (*entry, *txn.Error) {
	e, hash := r.lookUp(s.GetConcern(), s.GetKey())
	if e != nil {
		return e, nil
	}
	env, part := r.x.env, r.p
	// The visit was routed to its target, and was admitted here. Only the other instances need the router.
	if !r.isTarget(s) {
		topic, partition, err := env.cfg.Router.Route(s.GetConcern(), s.GetKey())
		if err != nil {
			return nil, txnstate.StepError(err, s)
		}
		part = reach(r.travels, r.p, env.partition(topic, partition))
	}
	e = r.insert(s, hash)
	e.part, e.blocked = part, part == nil
	return e, nil
}

func (r *run) isTarget(s *rkcyv1.Step) bool {
	return r.target != nil && txnstate.SameInstance(s, r.target)
}

func (r *run) commandOf(c *Concern, name string) (modelapi.Command, *txn.Error) {
	last := &r.last
	if last.of != c || last.name != name {
		command, err := c.Model.Command(name)
		if err != nil {
			return nil, err
		}
		last.of, last.name, last.command = c, name, command
	}
	return last.command, nil
}

// hasRoomFor reports whether the batch has room for a call on e. A run's changes must fit into its batch, so a large
// transaction continues in the next one. Its first instance is exempt, or it might never progress. The size of one change
// is bounded, and sizeLimits allows for it.
func (r *run) hasRoomFor(e *entry) bool {
	alone := len(r.opened) == 0 || len(r.opened) == 1 && r.opened[0] == e
	return alone || r.x.out.hasRoom(r.changeBytes)
}

// use prepares the entry of an instance of this engine for the call s. It returns false if the transaction has to wait for
// a lock or a load. write is true if the call needs the exclusive lock.
func (r *run) use(e *entry, s *rkcyv1.Step, write bool) bool {
	isOpen := e.Committed != nil
	if isOpen && (e.write || !write) { // an earlier call has needed as much
		return true
	}
	usable := r.mayLock(e, s, write) && (isOpen || r.open(e, s))
	if usable {
		e.write = write
		r.parking.noteUse(e)
	}
	return usable
}

// mayLock reports whether the transaction could lock an instance without waiting.
func (r *run) mayLock(e *entry, s *rkcyv1.Step, write bool) bool {
	p := e.part
	// A transaction that already has access to an instance is ahead of its waiters.
	admitted := e.Committed != nil || r.isTarget(s)
	switch {
	case !admitted && (len(p.cancels.order) > 0 && p.site.Cancelled(r.v) || r.v.GetHotHints() > 0 && r.postpones(s)):
		// A call in passing skips admit, so it would miss a cancellation that only p has seen. Leaving it outstanding sends
		// the visit there, to be rejected. A hot instance is left for last, so that it need not be locked.
		return false
	case r.x.env.cfg.disabled.Has(failpoint.Locks):
		return true
	case admitted: // only a holder can be in the way, such as another reader if this call upgrades the lock
		return !p.locks.Conflicts(r.v, e.key, write)
	}
	// Ask respects the waiters too. A stream of runs that went past them could starve them.
	return p.locks.Ask(r.v, e.key, write) == locktable.Granted
}

// open prepares an entry for its first call, s. It returns false if the instance has to be loaded.
func (r *run) open(e *entry, s *rkcyv1.Step) bool {
	p := e.part
	cached, found := p.instances.Get(e.key)
	if !found {
		if !p.has(r.v, s) {
			return false
		}
		cached, _ = p.instances.Get(e.key) // has may have cached its absence; it is empty if the key is new
	}
	e.stored.Value, e.stored.Version, e.stored.DeletedVersion = cached.Value, cached.Version, cached.DeletedVersion
	e.Committed, e.Current = &e.stored, &e.stored
	if !p.instances.IsRetained(e.key) { // a loaded instance is retained until the end of the batch
		r.hits++
	}
	e.visit = r.v.GetVisit() + r.visits()
	// A transaction that returns to an instance must see its own writes, which its earlier visit has left in the lock.
	if p.locks.Holders() > 0 {
		e.lock = p.locks.Find(txnstate.AgeOf(r.v), e.key)
	}
	if e.lock != nil { // it may have scheduled calls without changing the value, and then has no intent
		e.Calls = e.lock.Change.GetCalls()
		if intent := e.lock.Intent(); intent != nil {
			e.Current, e.Change = intent, e.lock.Change
		}
	}
	r.opened = append(r.opened, e)
	r.changeBytes += r.x.env.cfg.sizeOfLock(e.key, nil) // even a read leaves a lock if the run is suspended
	return true
}

// apply makes the change in an effect part of the working copy.
func (r *run) apply(e *entry, out *modelapi.Effect) *txn.Error {
	// A call may change only the instance's scheduled calls. They still need a change to travel in.
	switch change := out.Change; {
	case change != nil:
		e.change, e.Change, e.Current = change, change, change.GetAfter()
		e.deferred, e.stale = out.Deferred, out.Defers
	case e.change != nil: // an earlier call of this run has made one
	case e.Change != nil: // it belongs to the lock, and a run may change only its own copies
		e.change = codec.Clone(e.Change)
	default:
		e.change = &rkcyv1.Change{}
	}
	if out.Calls != nil {
		e.Calls = out.Calls
	}
	c, v, cfg := e.change, r.v, &r.x.env.cfg
	c.Key, c.TxnId, c.Attempt, c.Visit = e.key, v.GetTxn().GetId(), v.GetAttempt(), e.visit
	c.EffectiveTimeMs, c.Calls = txnstate.EffectiveTimeMs(v), e.Calls
	bytes := cfg.sizeOfLock(e.key, c)
	r.changeBytes += bytes - e.changeBytes
	e.changeBytes = bytes
	// The calls become part of a lock's state record, and the size of a batch depends on a bound for that.
	if len(e.Calls) == 0 {
		return nil
	}
	if n, limit := txnstate.ExtrasSize(c), cfg.effectLimits().Extras; n > limit {
		return txnstate.ErrTooLarge("list of changes to the instance's scheduled calls", n, limit)
	}
	return nil
}
