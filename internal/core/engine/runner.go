package engine

import (
	"fmt"
	"runtime/debug"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// runner runs the code of the application, under the Watchdog and the Observer. Its only side effect is the dead letter
// for a panic.
type runner struct {
	env *environment
	out *output

	// arena holds the steps, results and changes of the current run.
	arena txnstate.Arena
	// call and effect are the arguments of the command that is running.
	call   modelapi.Call
	effect modelapi.Effect
	pager  pager
}

// run runs the command of a step on a working copy, and sets the step's result. A command that fails has no
// effect, and its error is the result. run returns the steps that the command adds, or an error that must abort the
// transaction. If the command has to wait for a page or another step, run only sets e.awaited.
func (r *runner) run(in *run, e *entry, c modelapi.Command, s *rkcyv1.Step) (added []*rkcyv1.Step, abort *txn.Error) {
	v := in.v
	r.pager = pager{in, e}
	r.call = modelapi.Call{
		Visit: v, Step: s, Instance: &e.Copy, Pages: &r.pager, Cache: in.x.loader, Schedule: e.part.site, Named: &r.pager,
		Config: r.env.configSet, Indexes: r.env.indexes, Limits: r.env.cfg.effectLimits(), Arena: &r.arena,
	}
	r.effect = modelapi.Effect{}
	out := &r.effect
	r.started(v)
	abort = r.execute(e.part, c)
	if out.Needs != nil {
		e.awaited = out.Needs
	}
	if e.awaited != nil { // the call lacks a page or a step, so whatever it has returned is void, and it runs again later
		r.finished(e.part, c, v, s, nil)
		return nil, nil
	}
	if abort == nil {
		abort = checkAdded(s, out)
	}
	if abort != nil {
		r.finished(e.part, c, v, s, abort)
		return nil, abort
	}
	r.finished(e.part, c, v, s, out.Err)
	s.Result = r.arena.Result(out.Result, out.Version)
	// The command's own error is a result, which the function may handle and a replay must see again.
	if out.Err != nil {
		s.Result.Error = txnstate.ErrorToProto(txnstate.StepError(out.Err, s))
	}
	if len(out.Cancelled) > 0 {
		s.Result.Cancelled = out.Cancelled
		v.Txn.Wire = max(v.GetTxn().GetWire(), txnstate.WireRestoresCalls)
	}
	in.writePages(s, out.Pages)
	if out.Change == nil && out.Calls == nil { // it has only read, or has failed
		return out.Steps, nil
	}
	return out.Steps, e.apply(v, out, r.call.Limits.Extras)
}

// apply makes the change in an effect part of the working copy. limit is modelapi.Limits.Extras.
func (e *entry) apply(v *rkcyv1.Visit, out *modelapi.Effect, limit int) *txn.Error {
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
	c := e.change
	c.Key, c.TxnId, c.Attempt, c.Visit = e.key, v.GetTxn().GetId(), v.GetAttempt(), e.visit
	c.EffectiveTimeMs, c.Calls = txnstate.EffectiveTimeMs(v), e.Calls
	// The calls become part of a lock's state record, and the size of a batch depends on a bound for that.
	if len(e.Calls) > 0 && txnstate.ExtrasSize(c) > limit {
		return txnstate.ErrTooLarge("list of changes to the instance's scheduled calls", txnstate.ExtrasSize(c), limit)
	}
	return nil
}

// checkAdded returns an error if the command of s has added a step with an invalid key, which no visit could carry.
// Such a key comes from stored state, which is decoded without validation.
func checkAdded(s *rkcyv1.Step, out *modelapi.Effect) *txn.Error {
	for _, steps := range [...][]*rkcyv1.Step{out.Steps, out.Deferred} {
		for _, added := range steps {
			if err := txnlimit.CheckKey(added.GetKey()); err != nil {
				return txn.Errorf(errcode.DataLoss,
					"the stored %s %q has the value %.64q, which cannot be a key of %s: %w; "+
						"if the field's type has changed, restore it and correct the value first",
					s.GetConcern(), s.GetKey(), added.GetKey(), added.GetConcern(), err)
			}
		}
	}
	return nil
}

// execute passes r.call to the model. A panic becomes an error and a dead letter.
func (r *runner) execute(p *partition, c modelapi.Command) (abort *txn.Error) {
	v, s := r.call.Visit, r.call.Step
	id := txn.ID(v.GetTxn().GetId())
	defer func() {
		if value := recover(); value != nil {
			r.env.stats.Panics++
			r.env.cfg.Logger.Error("handler panicked", "txn_id", id.String(), "concern", s.GetConcern(), "step", s.GetCommand(),
				"panic", fmt.Sprint(value), "stack", string(debug.Stack()))
			r.out.deadLetterStep(p, v, s, fmt.Sprintf("handler panicked: %v", value))
			abort = txn.Errorf(errcode.Internal, "the handler of %s panicked; the transaction is in the dead-letter topic", s.GetCommand())
		}
	}()
	if d := r.env.cfg.Watchdog; d != nil {
		defer d.End(d.Begin(id, s))
	}
	return c.Execute(&r.call, &r.effect)
}

// beginFunction is called before the code of a function runs or resumes. Its result, which is never 0, is passed to
// endFunction.
func (r *runner) beginFunction(v *rkcyv1.Visit, call *rkcyv1.Step) uint64 {
	if d := r.env.cfg.Watchdog; d != nil {
		return d.Begin(txn.ID(v.GetTxn().GetId()), call) + 1 // 0 means that the function is not running; see run.watch
	}
	return 1
}

func (r *runner) endFunction(watch uint64) {
	if d := r.env.cfg.Watchdog; d != nil {
		d.End(watch - 1)
	}
}

func (r *runner) started(v *rkcyv1.Visit) {
	if o := r.env.cfg.Observer; o != nil {
		o.Started(v)
	}
}

func (r *runner) finished(p *partition, c modelapi.Command, v *rkcyv1.Visit, s *rkcyv1.Step, err *txn.Error) {
	if r.env.cfg.Observer == nil {
		return
	}
	e := Execution{Partition: p.tp, Command: c, Visit: v, Step: s}
	if err != nil { // a nil *txn.Error would become an error that is not nil
		e.Err = err
	}
	r.report(e)
}

func (r *runner) functionFinished(p *partition, v *rkcyv1.Visit, call *rkcyv1.Step, out txnfunc.Outcome) {
	if r.env.cfg.Observer == nil {
		return
	}
	e := Execution{Partition: p.tp, Visit: v, Step: call, Suspended: out.State == txnfunc.Suspended || out.State == txnfunc.Waiting}
	e.Diverged = out.State == txnfunc.Diverged
	if out.Err != nil {
		e.Err = out.Err
	}
	r.report(e)
}

func (r *runner) report(e Execution) {
	from := &r.out.origin
	e.Offset, e.Time, e.Waited, e.Config = from.Offset, from.Time, from.Waited, r.env.configSet
	r.env.cfg.Observer.Finished(e)
}
