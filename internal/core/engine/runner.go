package engine

import (
	"fmt"
	"runtime/debug"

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

	// arena is the memory that each run takes over from the last; see executor.newRun.
	arena txnstate.Arena
	// call and effect are the arguments of the command that is running.
	call   modelapi.Call
	effect modelapi.Effect
	pager  pager
}

// prepare sets the arguments that all commands of a run share.
func (r *runner) prepare(in *run) {
	c := &r.call
	c.Visit, c.Arena, c.Cache = in.v, in.arena, in.x.loader
	c.Config, c.Indexes, c.Limits = r.env.configSet, r.env.indexes, r.env.cfg.effectLimits()
	c.Pages, c.Named, r.pager.run = &r.pager, &r.pager, in
}

// run runs the command of a step on a working copy, and sets the step's result. A command that fails has no
// effect, and its error is the result. run returns the steps that the command adds, or an error that must abort the
// transaction. If the command has to wait for a page or another step, run only sets e.awaited.
func (r *runner) run(in *run, e *entry, c modelapi.Command, s *rkcyv1.Step) (added []*rkcyv1.Step, abort *txn.Error) {
	v := in.v
	r.started(v)
	// A function that lists a thousand instances makes a thousand plain reads, which need neither the model nor the watchdog.
	if in.isolated && e.Current.GetVersion() > 0 && c.ReturnsStored(s) {
		s.Result = in.arena.Result(e.Current.GetValue(), e.Current.GetVersion())
		r.finished(e.part, c, v, s, nil)
		return nil, nil
	}
	e.executed = true
	r.call.Step, r.call.Instance, r.call.Schedule, r.pager.of = s, &e.Copy, e.part.site, e
	r.effect = modelapi.Effect{}
	out := &r.effect
	abort = r.execute(e.part, c)
	if out.Needs != nil {
		e.awaited = out.Needs
	}
	if e.awaited != nil { // the call lacks a page or a step, so whatever it has returned is void, and it runs again later
		r.finished(e.part, c, v, s, nil)
		return nil, nil
	}
	if abort == nil && len(out.Steps)+len(out.Deferred) > 0 {
		abort = checkAdded(s, out)
	}
	if abort != nil {
		r.finished(e.part, c, v, s, abort)
		return nil, abort
	}
	r.finished(e.part, c, v, s, out.Err)
	s.Result = in.arena.Result(out.Result, out.Version)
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
	return out.Steps, in.apply(e, out)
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
