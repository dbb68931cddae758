package engine

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxLinearEntries is the largest number of entries that a run searches linearly. Above it, the run uses a map.
	maxLinearEntries = 8
	// strictCalls is the number of calls that Config.StrictReplay defers. Later calls run immediately, because
	// replaying the function at every call takes quadratic time.
	strictCalls = 256
)

// run executes the unit of one visit (see protocol.Unit). It implements function.Host.
//
// A run executes every call whose instance is in this engine, is cached, and is not locked by another transaction.
// Nothing else happens in the engine meanwhile, so the run takes no locks, and keeps its changes in working copies. The
// executor then commits those changes, turns them into write intents, or discards them. The run modifies only its
// visit, whose steps receive their results.
type run struct {
	x    *executor
	p    *partition
	v    *rkcyv1.Visit
	unit *rkcyv1.Step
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
	// outstanding counts the steps without a result.
	outstanding int
	// failed is set if a call has failed since the function last ran.
	failed bool
	// callBytes is sizeOfCalls(v). changeBytes is the size that the changes would have as locks.
	callBytes, changeBytes int
	// hits counts the opened instances that needed no load.
	hits uint64

	// watch is the watchdog's handle for the function while the function's own code runs, and otherwise 0.
	watch uint64
	// interrupted is set once the run is out of time.
	interrupted interruption

	// spare is preallocated storage for the first few entries.
	spare struct {
		entries      [4]entry
		tried, ready [4]*entry
	}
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
	// write is set if the instance needs an exclusive lock.
	write bool

	// The remaining fields are set once a call has run.

	// visit is the number of the visit to the instance; see rkcyv1.Visit.
	visit uint32
	// lock is the lock from an earlier visit of the attempt, or nil.
	lock *locktable.Lock
	workingCopy
}

// newRun begins a run, which is valid until the next one begins.
func (x *executor) newRun(p *partition, v *rkcyv1.Visit, unit *rkcyv1.Step) *run {
	r := &x.run
	*r = run{x: x, p: p, v: v, unit: unit, resumed: len(v.GetSteps()) > 0, callBytes: sizeOfCalls(v)}
	r.entries, r.opened = r.spare.tried[:0], r.spare.ready[:0]
	if !r.resumed && unit.GetFunction() != "" {
		v.Steps = make([]*rkcyv1.Step, 0, len(r.spare.entries))
	}
	if protocol.UsesInstance(v) {
		r.target = protocol.Target(v)
	}
	for _, s := range v.GetSteps() {
		if s.GetResult() == nil {
			r.outstanding++
		}
		r.returned = r.returned || s.GetOwner() != "" && !isIndexUpdate(s)
	}
	return r
}

// run executes the outstanding calls, and then the function, until the unit is complete or cannot continue here.
func (r *run) run() function.Outcome {
	for {
		if err := r.runOutstanding(); err != nil {
			return r.abort(err)
		}
		if r.outstanding > 0 && !r.failed {
			return function.Outcome{State: function.Suspended}
		}
		r.failed = false
		out := r.runUnit()
		if out.State == function.Returned {
			if err := r.addConstraints(); err != nil {
				return r.abort(err)
			}
			if r.outstanding > 0 {
				out = function.Outcome{State: function.Suspended}
			}
		}
		if r.failed = false; out.State == function.Invalid {
			return r.abort(out.Err)
		}
		if out.State != function.Suspended || !r.x.env.cfg.StrictReplay {
			return out
		}
	}
}

// abort returns the outcome for an error that ends the unit and that its function cannot handle. If the error is a
// constraint violation, a saga can handle it like any other error of the unit.
func (r *run) abort(err *txn.Error) function.Outcome {
	if slices.ContainsFunc(r.v.GetSteps(), func(s *rkcyv1.Step) bool { return s.GetOwner() != "" && s.GetResult().GetError() != nil }) {
		return function.Outcome{State: function.Failed, Err: err}
	}
	return function.Outcome{State: function.Invalid, Err: err}
}

// runUnit runs the function of the unit, or makes its single call.
func (r *run) runUnit() function.Outcome {
	if r.unit.GetFunction() != "" {
		return r.runFunction()
	}
	if len(r.v.GetSteps()) == 0 {
		s := protocol.Hint(r.unit)
		s.AsCaller = r.unit.GetAsCaller()
		if s.Payload = r.unit.GetPayload(); r.unit.GetResult() == nil { // only the first read of a wait checks the precondition
			s.Precondition = r.unit.GetPrecondition()
		}
		if err := r.add(s, true); err != nil {
			return function.Outcome{State: function.Invalid, Err: err}
		}
	}
	switch result := r.v.GetSteps()[0].GetResult(); {
	case result == nil:
		return function.Outcome{State: function.Suspended}
	case result.GetError() != nil:
		return function.Outcome{State: function.Failed, Err: protocol.ErrorFromProto(result.GetError())}
	default:
		return function.Outcome{State: function.Returned, Result: result}
	}
}

func (r *run) runFunction() function.Outcome {
	if len(r.v.GetSteps()) > 0 {
		r.x.env.stats.Replays++
	}
	runner := r.x.runner
	runner.started()
	r.watch = runner.beginFunction(r.v, r.unit)
	out := r.x.env.cfg.Functions.Run(r.v, r)
	if r.unwatch(); r.diverged {
		out.State = function.Diverged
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

// Call implements function.Host.
func (r *run) Call(s *rkcyv1.Step) error {
	if r.watch == 0 { // a deferred call in a function that was abandoned; it must not touch the engine
		return function.ErrSuspended
	}
	r.unwatch()
	var err error
	if r.diverged = r.returned; r.diverged {
		err = txn.Errorf(errcode.Aborted, "a replay of function %s differs from its earlier run: it makes an additional call, %s; if it was not being upgraded, make it deterministic",
			r.unit.GetFunction(), protocol.Describe(s))
	} else if r.mustWaitForIndex(s) {
		err = function.ErrSuspended
	} else if failure := r.add(s, !r.x.env.cfg.StrictReplay || len(r.v.GetSteps()) >= strictCalls); failure != nil {
		err = failure
	}
	r.watch = r.x.runner.beginFunction(r.v, r.unit)
	return err
}

// Take returns the result of s as a decoded message if s is the last call on its instance and returned that instance.
// Otherwise it returns nil. The caller owns the message, so a later call decodes the instance again.
func (r *run) Take(s *rkcyv1.Step) (result proto.Message) {
	if e := r.find(s); e != nil && e.returnedBy == s {
		result, e.decoded, e.returnedBy = e.decoded, nil, nil
	}
	return result
}

// mustWaitForIndex reports whether s reads an index that an outstanding call may change. The steps that update
// the index exist only once that call has run, and must precede s.
func (r *run) mustWaitForIndex(s *rkcyv1.Step) bool {
	if r.outstanding == 0 || s.GetCommand() != concern.CommandScan {
		return false
	}
	// An engine that serves neither the index nor the indexed Concern has to wait for every write.
	indexed, known := r.x.env.indexed[s.GetConcern()]
	return slices.ContainsFunc(r.v.GetSteps(), func(earlier *rkcyv1.Step) bool {
		return earlier.GetResult() == nil && earlier.GetAccess() != rkcyv1.Access_ACCESS_READ && (earlier.GetConcern() == indexed || !known)
	})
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
	if len(r.v.GetSteps()) >= txnlimit.MaxSteps {
		return txn.Errorf(errcode.InvalidArgument, "the transaction has more than %d steps, including those added for constraints and indexes; split it", txnlimit.MaxSteps)
	}
	r.v.Steps = append(r.v.Steps, s)
	r.outstanding++
	return r.grow(protocol.StepSize(s))
}

// grow adds bytes to r.callBytes, and returns an error if the transaction then exceeds its size limit.
func (r *run) grow(bytes int) *txn.Error {
	r.callBytes += bytes
	return r.x.env.cfg.checkSize(r.v, r.callBytes)
}

// runOutstanding runs the outstanding calls that can run here. The visit's target goes first, because only the
// first call of a run is certain to find room in the batch.
func (r *run) runOutstanding() *txn.Error {
	if r.outstanding == 0 {
		return nil
	}
	for _, s := range r.v.GetSteps() {
		if s.GetResult() == nil && protocol.SameInstance(s, r.target) {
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
	if err != nil || e.blocked {
		return err
	}
	c := e.part.concern.Commands.byName[s.GetCommand()]
	if c == nil {
		return protocol.StepError(e.part.concern.Commands.unknown(s.GetCommand()), s)
	}
	write := e.write || !c.readOnly || e.committed == nil && r.unit.GetFunction() != "" && protocol.ExpectsWrite(r.v, s)
	if e.blocked = !r.canRun(e, s, write); e.blocked {
		return nil
	}
	if e.write = write; e.committed == nil {
		r.open(e)
	}
	before, size := protocol.StepSize(s), r.sizeOfChange(e)
	added, err := r.x.runner.run(r.v, e, c, s)
	if err != nil {
		return protocol.StepError(err, s)
	}
	r.outstanding--
	r.changeBytes += r.sizeOfChange(e) - size
	if failure := s.GetResult().GetError(); failure != nil && s.GetOwner() != "" {
		return protocol.ErrorFromProto(failure)
	} else if failure != nil {
		r.failed = true
	}
	for _, update := range added {
		if err := r.record(update); err != nil {
			return err
		}
	}
	return r.grow(protocol.StepSize(s) - before)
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
	var e *entry
	if n := len(r.entries); n < len(r.spare.entries) {
		e = &r.spare.entries[n]
	} else {
		e = &entry{}
	}
	e.first, e.key, e.part = s, s.GetKey(), r.p
	if !protocol.SameInstance(s, r.target) {
		topic, partition, err := r.x.env.cfg.Router.Route(s.GetConcern(), s.GetKey())
		if err != nil {
			return nil, protocol.StepError(err, s)
		}
		e.part = r.x.env.reach(r.p, r.x.env.partition(topic, partition))
		e.blocked = e.part == nil
	}
	if r.entries = append(r.entries, e); len(r.entries) > maxLinearEntries {
		if r.byName == nil {
			r.byName = map[instanceName]*entry{}
		}
		for _, e := range r.entries[len(r.byName):] {
			r.byName[instanceName{e.first.GetConcern(), e.key}] = e
		}
	}
	return e, nil
}

func (r *run) find(s *rkcyv1.Step) *entry {
	if r.byName != nil {
		return r.byName[instanceName{s.GetConcern(), s.GetKey()}]
	}
	for _, e := range r.entries {
		if protocol.SameInstance(e.first, s) {
			return e
		}
	}
	return nil
}

// canRun reports whether a call on an instance of this engine can run now.
func (r *run) canRun(e *entry, s *rkcyv1.Step, write bool) bool {
	x, p := r.x, e.part
	// The size of one change is bounded, so a run always has room for its first instance.
	alone := len(r.opened) == 0 || len(r.opened) == 1 && r.opened[0] == e
	if !alone && x.out.isFullWith(r.changeBytes) {
		return false
	}
	// A transaction that already has access to an instance is ahead of its waiters.
	admitted := e.committed != nil || protocol.SameInstance(s, r.target)
	if !admitted && (p.cancels.applies(r.v, x.env.nowMs) || r.postpones(s)) {
		return false
	}
	if e.committed == nil && !p.has(r.v, s) {
		return false
	}
	switch {
	case x.env.cfg.locksOff:
		return true
	case admitted:
		return !p.locks.Conflicts(r.v, e.key, write)
	}
	return p.locks.Ask(r.v, e.key, write) == locktable.Granted
}

// open prepares an entry for its first call.
func (r *run) open(e *entry) {
	p := e.part
	cached, _ := p.instances.Get(e.key) // a new key has no entry
	committed := cached.Proto()
	if !p.instances.IsRetained(e.key) { // a loaded instance is retained until the end of the batch
		r.hits++
	}
	e.visit, e.lock = r.v.GetVisit()+r.visits(), p.locks.Find(protocol.AgeOf(r.v), e.key)
	e.workingCopy = workingCopy{committed: committed, current: cmp.Or(e.lock.Intent(), committed)}
	r.opened = append(r.opened, e)
	r.changeBytes += r.x.env.cfg.sizeOfLock(e.key, nil)
}

// visits returns the number of instances that the run has visited.
func (r *run) visits() uint32 {
	return uint32(len(r.opened)) //nolint:gosec // the value is at most MaxSteps
}

// gather moves the constraints of the run's changes to its visit. They are computed against an instance's committed
// state, so they replace the ones from earlier visits to that instance.
func (r *run) gather() {
	v := r.v
	for _, e := range r.opened {
		if !e.derived {
			continue
		}
		if e.lock.Intent() != nil || e.gathered {
			owner := protocol.OwnerOf(e.first.GetConcern(), e.key)
			v.Constraints = slices.DeleteFunc(v.Constraints, func(s *rkcyv1.Step) bool { return s.GetOwner() == owner })
		}
		v.Constraints = append(v.Constraints, e.constraints...)
		e.derived, e.gathered = false, true
	}
}

// addConstraints turns the constraints of a unit whose function has returned into steps. Releases go first, so
// that a transaction can pass unique values between its instances.
func (r *run) addConstraints() *txn.Error {
	r.gather()
	if len(r.v.GetConstraints()) == 0 {
		return nil
	}
	steps, from := r.v.GetConstraints(), len(r.v.GetSteps())
	r.v.Constraints, r.returned = nil, true
	slices.SortStableFunc(steps, func(a, b *rkcyv1.Step) int { // "read", then "delete", then "create"
		return cmp.Or(protocol.CompareInstances(a, b), cmp.Compare(b.GetCommand(), a.GetCommand()))
	})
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
	if r.resumed || r.v.GetReloads() >= maxReloads || r.unit.GetFunction() == "" {
		return false
	}
	failed := func(e *entry) bool { return e.committed == nil && r.x.loader.errOf(e.part, e.key) != nil }
	return slices.ContainsFunc(r.entries, r.misses) && !slices.ContainsFunc(r.entries, failed)
}

// misses reports whether the calls on an instance wait for a load by this engine.
func (r *run) misses(e *entry) bool {
	return e.part != nil && e.committed == nil && r.x.loader.needsLoad(e.part, r.v, e.first)
}
