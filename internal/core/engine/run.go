package engine

import (
	"cmp"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxLinearEntries is the largest number of entries that a run searches linearly. Above it, the run uses a map.
	maxLinearEntries = 8
	// pooledEntries is the number of entries, and of steps, for which a run reuses the memory of earlier runs.
	pooledEntries = 512
	// strictCalls is the number of calls that Config.StrictReplay defers. Later calls run immediately, because
	// replaying the function at every call takes quadratic time.
	strictCalls = 256
)

// run executes the unit of one visit (see txnstate.Unit). It implements txnfunc.Host.
//
// A run executes every call whose instance is in this engine, is cached, and is not locked by another transaction.
// Nothing else happens in the engine meanwhile, so the run takes no locks, and keeps its changes in working copies. The
// executor then commits those changes, turns them into write intents, or discards them. The run modifies only its
// visit, whose steps receive their results.
type run struct {
	x    *parts
	p    *partition
	v    *rkcyv1.Visit
	unit *rkcyv1.Step
	// isolated is true unless the unit is a step of a saga.
	isolated bool
	// target names the instance whose lock the visit was granted, or is nil.
	target *rkcyv1.Step
	// resumed is true if an earlier visit of the attempt has made calls.
	resumed bool
	// returned is true if the function has returned in an earlier run, so that its constraints have become steps.
	// diverged is set if the function nevertheless makes a new call.
	returned, diverged bool

	// entries lists the instances that the run has tried to call. opened is the subset on which a call has run.
	entries, opened []*entry
	// byName indexes entries if there are more than maxLinearEntries.
	byName map[instanceName]*entry
	// plainReads lists the calls that have run without an entry. New calls may do so while mayReadPlainly is true.
	plainReads     []plainRead
	mayReadPlainly bool
	// outstanding counts the steps without a result.
	outstanding int
	// failed is set if a call has failed since the function last ran.
	failed bool
	// callBytes is txnstate.CallsSize(v). changeBytes is the size that the changes would have as locks.
	callBytes, changeBytes int
	// maxCallBytes is the limit for callBytes.
	maxCallBytes int
	// hits counts the opened instances that needed no load.
	hits uint64

	// watch is the watchdog's handle for the function while the function's own code runs, and otherwise 0.
	watch uint64
	// interrupted is set once the run is out of time.
	interrupted interruption

	// spare keeps the memory of earlier runs.
	spare spareMemory
}

// spareMemory is what one run passes on to the next, so that most runs allocate nothing.
type spareMemory struct {
	// pool holds the first entries of a run.
	pool []entry
	// steps backs Visit.Steps until detach.
	steps           []*rkcyv1.Step
	entries, opened []*entry
	byName          map[instanceName]*entry
	plainReads      []plainRead
}

type instanceName struct{ concern, key string }

// entry is the state of an instance within a run.
type entry struct {
	// first is the first call on the instance in this run.
	first *rkcyv1.Step
	key   string
	// part is nil if the run cannot reach the instance; see environment.reach.
	part *partition
	// blocked is set once a call could not run. Later calls on the instance must then wait too.
	blocked bool
	// awaited names the page or the step for which the first blocked call waits, or is nil.
	awaited *rkcyv1.Step
	// write is set if the instance needs an exclusive lock.
	write bool

	// The remaining fields are set once a call has run.

	// visit is the number of the visit to the instance; see rkcyv1.Visit.
	visit uint32
	// lock is the lock from an earlier visit of the attempt, or nil.
	lock *locktable.Lock
	modelapi.Copy
	// stored is the memory of Copy.Committed.
	stored rkcyv1.Instance
	// change combines Copy.Change and Copy.Calls once this run has changed either, and is nil until then. Its field
	// After is nil if only the calls have changed.
	change *rkcyv1.Change
	// deferred lists the deferred steps of the last write. stale is set until run.gather has copied them to the visit,
	// and gathered once it has done so for any write.
	deferred        []*rkcyv1.Step
	stale, gathered bool
}

// newRun begins a run, which is valid until the next one begins.
func (x *executor) newRun(p *partition, v *rkcyv1.Visit, unit *rkcyv1.Step, kind txnstate.Kind) *run {
	r := &x.run
	spare := r.recycle()
	*r = run{
		x: &x.parts, p: p, v: v, unit: unit, isolated: kind.Isolated, target: kind.Needed,
		resumed: len(v.GetSteps()) > 0, callBytes: txnstate.CallsSize(v), maxCallBytes: x.env.cfg.sizeLimit(v),
		spare: spare, entries: spare.entries, opened: spare.opened, plainReads: spare.plainReads,
	}
	r.mayReadPlainly = r.allowsPlainReads()
	x.runner.arena.Reset()
	x.env.cache.BeginRun()
	if !r.resumed { // most transactions end in their first run, so their steps need no memory of their own
		v.Steps = spare.steps
	}
	for _, s := range v.GetSteps() {
		if s.GetResult() == nil {
			r.outstanding++
		}
		// Deferred steps are added only after the function has returned, so one of them proves that it has.
		r.returned = r.returned || txnstate.IsDeferred(s)
	}
	return r
}

// recycle returns the memory of a run that has ended.
func (r *run) recycle() spareMemory {
	s := r.spare
	if s.pool == nil { // the engine's first run
		return spareMemory{
			pool: make([]entry, pooledEntries), steps: make([]*rkcyv1.Step, 0, pooledEntries),
			entries: make([]*entry, 0, pooledEntries), opened: make([]*entry, 0, pooledEntries), byName: map[instanceName]*entry{},
		}
	}
	for i := range min(len(r.entries), len(s.pool)) {
		s.pool[i] = entry{Copy: modelapi.Copy{Notes: s.pool[i].Notes[:0]}}
	}
	if len(s.byName) > pooledEntries { // a map never shrinks, so clearing a large one would slow down every later run
		s.byName = map[instanceName]*entry{}
	}
	clear(s.byName)
	clear(r.plainReads)
	s.plainReads = r.plainReads[:0] // txnlimit.MaxSteps bounds its size
	return s
}

// detach moves the steps of the visit, and the result in out, from the run's memory to the heap. It must be called
// unless the transaction ends before the next run begins.
func (r *run) detach(out *txnfunc.Outcome) {
	var steps []*rkcyv1.Step
	for _, s := range r.v.GetSteps() {
		steps = append(steps, codec.Clone(s))
	}
	r.v.Steps = steps
	if out.Result != nil {
		out.Result = codec.Clone(out.Result)
	}
}

// Arena implements txnfunc.Host.
func (r *run) Arena() *txnstate.Arena { return &r.x.runner.arena }

// run executes the outstanding calls, and then the function, until the unit is complete or cannot continue here.
func (r *run) run() txnfunc.Outcome {
	for {
		if err := r.runOutstanding(); err != nil {
			return r.abort(err)
		}
		// A replay costs as much as the whole function so far, so it waits until all calls have results. A failed call
		// is the exception: the function will probably give up, which saves the visits for the others.
		if r.outstanding > 0 && !r.failed {
			return txnfunc.Outcome{State: txnfunc.Suspended}
		}
		r.failed = false
		out := r.runUnit()
		if out.State == txnfunc.Returned {
			if err := r.addConstraints(); err != nil {
				return r.abort(err)
			}
			if r.outstanding > 0 { // a constraint or an index update belongs elsewhere, and can still fail the unit
				out = txnfunc.Outcome{State: txnfunc.Suspended}
			}
		}
		r.failed = false // the function has had the chance to see the calls that failed while it ran
		if out.State == txnfunc.Invalid {
			return r.abort(out.Err)
		}
		// Only StrictReplay leaves calls outstanding that could run here, in order to force a replay. Otherwise another
		// round would get no further.
		if out.State != txnfunc.Suspended || !r.x.env.cfg.StrictReplay {
			return out
		}
	}
}

// abort returns the outcome for an error that ends the unit and that its function cannot handle. If the error is a
// constraint violation, a saga can handle it like any other error of the unit.
func (r *run) abort(err *txn.Error) txnfunc.Outcome {
	// Only added steps have an owner: those of the model, and the claim of a scheduled call.
	isViolation := func(s *rkcyv1.Step) bool { return s.GetOwner() != "" && s.GetResult().GetError() != nil }
	if slices.ContainsFunc(r.v.GetSteps(), isViolation) {
		return txnfunc.Outcome{State: txnfunc.Failed, Err: err}
	}
	return txnfunc.Outcome{State: txnfunc.Invalid, Err: err}
}

// runUnit runs the function of the unit, or makes its single call.
func (r *run) runUnit() txnfunc.Outcome {
	if r.unit.GetFunction() != "" {
		return r.runFunction()
	}
	// A command runs like a function with one call, because it can add steps that need further visits. The call is a
	// copy, so that its result does not become part of the unit, which a restart runs again.
	if len(r.v.GetSteps()) == 0 {
		s, unit := r.Arena().Step(), r.unit
		s.Concern, s.Key, s.Command, s.Access = unit.GetConcern(), unit.GetKey(), unit.GetCommand(), unit.GetAccess()
		s.NewKey, s.AsCaller = unit.GetNewKey(), unit.GetAsCaller()
		s.Trusted, s.TrustsScheduled = unit.GetTrusted(), unit.GetTrustsScheduled()
		s.Payload = r.unit.GetPayload()
		// A unit has a result if its saga waits for the instance to change, and reads it again. The precondition
		// applies only to the first read, since the awaited change would violate it.
		if r.unit.GetResult() == nil {
			s.Precondition = r.unit.GetPrecondition()
		}
		if err := r.add(s, true); err != nil {
			return txnfunc.Outcome{State: txnfunc.Invalid, Err: err}
		}
	}
	switch result := r.v.GetSteps()[0].GetResult(); {
	case result == nil:
		return txnfunc.Outcome{State: txnfunc.Suspended}
	case result.GetError() != nil:
		return txnfunc.Outcome{State: txnfunc.Failed, Err: txnstate.ErrorFromProto(result.GetError())}
	default:
		return txnfunc.Outcome{State: txnfunc.Returned, Result: result}
	}
}

func (r *run) runFunction() txnfunc.Outcome {
	if len(r.v.GetSteps()) > 0 {
		r.x.env.stats.Replays++
	}
	runner := r.x.runner
	runner.started(r.v)
	r.watch = runner.beginFunction(r.v, r.unit)
	out := r.x.env.cfg.Functions.Run(r.v, r)
	r.unwatch()
	if r.diverged { // the error of Call has made the run Invalid, but a mismatch deserves another attempt
		out.State = txnfunc.Diverged
	}
	runner.functionFinished(r.p, r.v, r.unit, out)
	return out
}

// unwatch tells the watchdog that the function's own code has stopped running. It does not return if the
// engine has been abandoned meanwhile.
func (r *run) unwatch() {
	watch := r.watch
	r.watch = 0
	r.x.runner.endFunction(watch)
}

// Call implements txnfunc.Host.
func (r *run) Call(s *rkcyv1.Step) error {
	// If the watchdog abandons a function, unwatch ends its goroutine, which still runs the function's defer statements.
	// The engine has been discarded by then, so their calls must not touch it.
	if r.watch == 0 {
		return txnfunc.ErrSuspended
	}
	// The watchdog may abandon only the code of the application, never the engine in the middle of a change.
	r.unwatch()
	err := r.addCall(s)
	r.watch = r.x.runner.beginFunction(r.v, r.unit)
	return err
}

// addCall records a new call of the function, and runs it if possible.
func (r *run) addCall(s *rkcyv1.Step) error {
	// The constraints have been derived from the calls of the run that returned. A further write would escape them.
	if r.returned {
		r.diverged = true
		return txn.Errorf(errcode.Aborted, "a replay of function %s differs from its earlier run%s", r.unit.GetFunction(),
			staffnote.New("it makes an additional call, %s; if it was not being upgraded, make it deterministic", txnstate.Describe(s)))
	}
	// The call is not even recorded, because steps on one instance run in order. The replay makes it again.
	if r.mustWaitForIndex(s) {
		return txnfunc.ErrSuspended
	}
	forcesReplay := r.x.env.cfg.StrictReplay && len(r.v.GetSteps()) < strictCalls
	var done bool
	var err *txn.Error
	if !forcesReplay {
		done, err = r.readPlainly(s)
	}
	if !done {
		err = r.add(s, !forcesReplay)
	}
	if err != nil { // a nil *txn.Error would become an error that is not nil
		return err
	}
	return nil
}

// mustWaitForIndex reports whether s reads an index that an outstanding call may change. The steps that update
// the index exist only once that call has run, and must precede s.
func (r *run) mustWaitForIndex(s *rkcyv1.Step) bool {
	if r.outstanding == 0 || !readsIndex(s) {
		return false
	}
	// An engine that serves neither the index nor the indexed Concern has to wait for every write.
	indexed, known := r.x.env.indexed[s.GetConcern()]
	return slices.ContainsFunc(r.v.GetSteps(), func(earlier *rkcyv1.Step) bool {
		outstandingWrite := earlier.GetResult() == nil && earlier.GetAccess() != rkcyv1.Access_ACCESS_READ
		return outstandingWrite && (earlier.GetConcern() == indexed || !known)
	})
}

// readsIndex reports whether the result of s depends on the steps that the model adds to earlier calls. It goes by the
// name of the command, because this engine may have no model of the index to ask.
func readsIndex(s *rkcyv1.Step) bool {
	return s.GetCommand() == indextree.CommandScan || s.GetCommand() == indextree.CommandLookup
}

// add records a step. If now is true, it also runs the step if possible, together with any steps that it adds.
func (r *run) add(s *rkcyv1.Step, now bool) *txn.Error {
	from := len(r.v.GetSteps())
	if err := r.record(s); err != nil || !now {
		return err
	}
	if r.x.env.cfg.StrictReplay && from == strictCalls { // the first call that is not deferred must follow the deferred calls
		from = 0
	}
	return r.runFrom(from)
}

func (r *run) record(s *rkcyv1.Step) *txn.Error {
	r.v.Steps = append(r.v.Steps, s)
	if s.GetResult() == nil {
		r.outstanding++
	}
	return r.grow(txnstate.StepSize(s))
}

// grow adds bytes to r.callBytes, and returns an error if the transaction then exceeds its size limit.
func (r *run) grow(bytes int) *txn.Error {
	r.callBytes += bytes
	return txnstate.CheckSize(r.callBytes, r.maxCallBytes)
}

// runOutstanding runs the outstanding calls that can run here. The visit's target goes first, because only the
// first call of a run is certain to find room in the batch.
func (r *run) runOutstanding() *txn.Error {
	if r.outstanding == 0 {
		return nil
	}
	for _, s := range r.v.GetSteps() {
		if s.GetResult() == nil && txnstate.SameInstance(s, r.target) {
			if err := r.try(s); err != nil {
				return err
			}
		}
	}
	return r.runFrom(0)
}

// runFrom tries the outstanding steps from the given index on, including any steps that they add.
func (r *run) runFrom(index int) *txn.Error {
	for ; index < len(r.v.GetSteps()); index++ {
		if s := r.v.GetSteps()[index]; s.GetResult() == nil {
			if err := r.try(s); err != nil {
				return err
			}
		}
	}
	return nil
}

// try runs a step unless it has to wait. An error aborts the unit. An error that the function may handle is stored
// in the step's result instead.
func (r *run) try(s *rkcyv1.Step) *txn.Error {
	if err := r.checkTime(s); err != nil {
		return err
	}
	e, err := r.entryOf(s)
	if err != nil || e.blocked { // a call must not overtake an earlier one on its instance
		return err
	}
	c, err := e.part.concern.Model.Command(s.GetCommand())
	if err != nil {
		return txnstate.StepError(err, s)
	}
	// The edge may have another version of the command. It sends a read more than once, which would repeat the write.
	if !c.ReadOnly() && r.v.GetTxn().GetReplyTo().GetAsksAgain() {
		return txnstate.StepError(txn.Errorf(errcode.FailedPrecondition,
			"the command was submitted as read-only, but may write%s",
			staffnote.New("it writes in this processor's version; upgrade the edge")), s)
	}
	// If earlier runs show that the function writes this instance, even its first read needs the exclusive lock. Two
	// transactions that shared the lock could not both upgrade it, and one would restart.
	firstCall := e.Committed == nil
	writesLater := firstCall && r.unit.GetFunction() != "" && txnstate.ExpectsWrite(r.v, s)
	write := e.write || !c.ReadOnly() || writesLater
	e.blocked = !r.canRun(e, s, write)
	if e.blocked {
		return nil
	}
	e.write = write
	if write { // the step may have been declared as a read, but later reads must still see its change
		r.mayReadPlainly = false
	}
	if firstCall {
		r.open(e)
	}
	before, size := txnstate.StepSize(s), r.sizeOfChange(e)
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
	r.changeBytes += r.sizeOfChange(e) - size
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

func (r *run) sizeOfChange(e *entry) int {
	if e.change == nil {
		return 0
	}
	return r.x.env.cfg.sizeOfLock(e.key, e.change)
}

// entryOf returns the entry for the instance of a step.
func (r *run) entryOf(s *rkcyv1.Step) (*entry, *txn.Error) {
	if e := r.find(s); e != nil {
		return e, nil
	}
	part := r.p
	// The visit was routed to its target, and was admitted here. Only the other instances need the router.
	if !txnstate.SameInstance(s, r.target) {
		topic, partition, err := r.x.env.cfg.Router.Route(s.GetConcern(), s.GetKey())
		if err != nil {
			return nil, txnstate.StepError(err, s)
		}
		part = r.x.env.reach(r.v, r.p, r.x.env.partition(topic, partition))
	}
	return r.newEntry(s, part), nil
}

// newEntry adds the entry for the instance of s, which is in the given partition.
func (r *run) newEntry(s *rkcyv1.Step, part *partition) *entry {
	var e *entry
	if n := len(r.entries); n < len(r.spare.pool) {
		e = &r.spare.pool[n]
	} else {
		e = &entry{}
	}
	e.first = s
	e.key = s.GetKey()
	e.part = part
	e.blocked = part == nil
	r.entries = append(r.entries, e)
	if len(r.entries) > maxLinearEntries {
		r.byName = r.spare.byName
		for _, e := range r.entries[len(r.byName):] { // all of them the first time, and then only the new one
			r.byName[instanceName{e.first.GetConcern(), e.key}] = e
		}
	}
	return e
}

func (r *run) find(s *rkcyv1.Step) *entry {
	if r.byName != nil {
		return r.byName[instanceName{s.GetConcern(), s.GetKey()}]
	}
	for _, e := range r.entries {
		if txnstate.SameInstance(e.first, s) {
			return e
		}
	}
	return nil
}

// canRun reports whether a call on an instance of this engine can run now.
func (r *run) canRun(e *entry, s *rkcyv1.Step, write bool) bool {
	// A run's changes must fit into its batch, so a large transaction continues in the next one. Its first instance is
	// exempt, or it might never progress. The size of one change is bounded, and sizeLimits allows for it.
	alone := len(r.plainReads) == 0 && (len(r.opened) == 0 || (len(r.opened) == 1 && r.opened[0] == e))
	hasRoom := alone || r.x.out.hasRoom(r.changeBytes)
	return hasRoom && r.isAvailable(e, s, write)
}

// isAvailable reports whether an instance of this engine is in memory, and the transaction need not wait for it.
func (r *run) isAvailable(e *entry, s *rkcyv1.Step, write bool) bool {
	x, p := r.x, e.part
	// A transaction that already has access to an instance is ahead of its waiters.
	admitted := e.Committed != nil || txnstate.SameInstance(s, r.target)
	// A call in passing skips admit, so it would miss a cancellation that only p has seen. Leaving it outstanding sends
	// the visit there, to be rejected. A hot instance is left for last, so that it need not be locked.
	if !admitted && (p.site.Cancelled(r.v) || r.postpones(s)) {
		return false
	}
	if e.Committed == nil && !p.has(r.v, s) {
		return false
	}
	switch {
	case x.env.cfg.disabled.Has(failpoint.Locks):
		return true
	case admitted: // only a holder can be in the way, such as another reader if this call upgrades the lock
		return !p.locks.Conflicts(r.v, e.key, write)
	}
	// Ask respects the waiters too. A stream of runs that went past them could starve them.
	return p.locks.Ask(r.v, e.key, write) == locktable.Granted
}

// open prepares an entry for its first call.
func (r *run) open(e *entry) {
	p, committed := e.part, &e.stored
	cached, _ := p.instances.Get(e.key) // empty if the key is new
	committed.Value, committed.Version = cached.Value, cached.Version
	committed.DeletedVersion = cached.DeletedVersion
	if !p.instances.IsRetained(e.key) { // a loaded instance is retained until the end of the batch
		r.hits++
	}
	e.visit = r.v.GetVisit() + r.visits()
	e.Committed = committed
	// A transaction that returns to an instance must see its own writes, which its earlier visit has left in the lock.
	e.lock = p.locks.Find(txnstate.AgeOf(r.v), e.key)
	e.Current = cmp.Or(e.lock.Intent(), committed)
	if e.lock != nil { // it may have scheduled calls without changing the value, and then has no intent
		e.Calls = e.lock.Change.GetCalls()
	}
	if e.lock.Intent() != nil {
		e.Change = e.lock.Change
	}
	r.opened = append(r.opened, e)
	r.changeBytes += r.x.env.cfg.sizeOfLock(e.key, nil) // even a read leaves a lock if the run is suspended
}

// visits returns how many visit numbers the run has used. A number names the state record of a lock, so each opened instance
// needs its own. A plain read gets one only when it is opened.
func (r *run) visits() uint32 {
	return uint32(len(r.opened)) // the size of a transaction bounds the value
}

// gather moves the constraints of the run's changes to its visit. They are computed against an instance's committed
// state, so they replace the ones from earlier visits to that instance.
func (r *run) gather() {
	v := r.v
	for _, e := range r.opened {
		if !e.stale {
			continue
		}
		// Only an instance that was written before has constraints to replace. Searching for every instance would take
		// quadratic time.
		if e.lock.Intent() != nil || e.gathered {
			owner := txnstate.OwnerOf(e.first.GetConcern(), e.key)
			v.Constraints = slices.DeleteFunc(v.Constraints, func(s *rkcyv1.Step) bool { return s.GetOwner() == owner })
		}
		v.Constraints = append(v.Constraints, e.deferred...)
		e.stale, e.gathered = false, true
	}
}

// addConstraints turns the constraints of a unit whose function has returned into steps, including the claim of a
// scheduled call. Releases go first, so that a transaction can pass unique values between its instances.
func (r *run) addConstraints() *txn.Error {
	r.gather()
	scheduled := r.v.GetTxn().GetScheduled()
	// A scheduled call commits together with the claim of its name, so that it has no effect if it was cancelled or
	// replaced meanwhile. The claim is added once, and not if it is the whole unit.
	claims := scheduled != nil && !r.returned && !txnstate.OnlyClaims(r.v)
	if len(r.v.GetConstraints()) == 0 && !claims {
		return nil
	}
	steps, from := r.v.GetConstraints(), len(r.v.GetSteps())
	r.v.Constraints, r.returned = nil, true
	// Transactions that lock instances in the same order rarely restart. On one instance, the reverse order of the
	// names gives "read", then "delete", then "create".
	slices.SortStableFunc(steps, func(a, b *rkcyv1.Step) int {
		return cmp.Or(txnstate.CompareInstances(a, b), cmp.Compare(b.GetCommand(), a.GetCommand()))
	})
	if claims { // it does not load its instance, so no step may follow it there
		claim := txnstate.Claim(scheduled)
		claim.Owner = txnstate.OwnerOf(claim.GetConcern(), claim.GetKey())
		steps = append(steps, claim)
	}
	for _, s := range steps {
		if err := r.record(s); err != nil {
			return err
		}
	}
	return r.runFrom(from)
}

// canReload reports whether a suspended run should be discarded, so that it holds no locks while its uncached instances
// are loaded. That is possible only if no earlier visit of the attempt has made calls.
func (r *run) canReload() bool {
	// Each run can miss other instances. After a few, the transaction keeps its locks and results, so that it ends.
	if r.resumed || r.v.GetReloads() >= maxReloads {
		return false
	}
	// A single command would lock only its own instance, unless it waits for a page of a list that others need too.
	if r.unit.GetFunction() == "" && !slices.ContainsFunc(r.entries, func(e *entry) bool { return e.awaited != nil }) {
		return false
	}
	// If a load has just failed, starting over would only repeat it. The visit to that instance reports the error.
	failed := func(e *entry) bool { return e.Committed == nil && r.x.loader.errOf(e.part, e.key) != nil }
	return slices.ContainsFunc(r.entries, r.misses) && !slices.ContainsFunc(r.entries, failed)
}

// misses reports whether the calls on an instance wait for a load by this engine.
func (r *run) misses(e *entry) bool {
	return e.part != nil && e.Committed == nil && r.x.loader.needsLoad(e.part, r.v, e.first)
}
