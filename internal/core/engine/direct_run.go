package engine

import (
	"slices"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// directRun is a run that gives up where another would wait. It implements txnfunc.DirectHost.
type directRun struct {
	run
	// visit only describes the request to the code that both paths share. It is never sent or stored.
	visit rkcyv1.Visit
	hot   hotRows
}

// begin prepares the run for the request in d.visit, which runs in p. It keeps the memory of the last run.
func (d *directRun) begin(p *partition) {
	r, v := &d.run, &d.visit
	r.scratch.Reset()
	r.reset()
	r.progress = progress{callBytes: txnstate.CallsSize(v)}
	r.p, r.unit, r.maxCallBytes = p, v.Txn.Call, r.x.env.cfg.limits.record
	r.asksAgain = v.Txn.ReplyTo.GetAsksAgain()
	v.Steps = r.scratch.List()
	r.x.env.cache.BeginRun()
}

// runFunction runs a function with all its calls and their added steps.
func (d *directRun) runFunction(f *txnfunc.Bound, out *txnfunc.Outcome) {
	r, runner := &d.run, d.x.runner
	if w := r.x.env.cfg.Watchdog; w != nil {
		defer w.EndRun(w.BeginRun(r.v, r.unit))
	}
	runner.prepare(r)
	observed := runner.functionStarted(r.v)
	r.watch = runner.beginCode(r.v, r.unit)
	f.Run(r.v, d, r.scratch, out)
	r.unwatch()
	runner.functionFinished(observed, r.p, r.v, r.unit, out)
	if out.State != txnfunc.Returned || r.defers {
		r.conclude(out)
	}
}

// Call implements txnfunc.Host.
func (d *directRun) Call(s *rkcyv1.Step, payload proto.Message) error {
	r := &d.run
	if r.watch == 0 { // see run.Call
		return txnfunc.ErrSuspended
	}
	r.unwatch()
	next := len(r.v.Steps) + 1
	err := r.record(s)
	if err == nil {
		err = r.try(s, payload)
	}
	if err == nil && r.outstanding > 0 && s.Result != nil { // the call has added steps
		err = r.runFrom(next)
	}
	r.watch = r.x.runner.beginCode(r.v, r.unit)
	switch {
	case err != nil:
		return err
	case r.outstanding > 0: // the run is going to give up, so the rest of the function would be wasted
		return txnfunc.ErrSuspended
	}
	return nil
}

// Result implements txnfunc.DirectHost. It finds the results that are the current value of a recently opened instance.
func (d *directRun) Result(s *rkcyv1.Step) proto.Message {
	const searched = 4
	if d.hotRows == 0 { // other instances are seldom decoded between their calls
		return nil
	}
	value := s.Result.Value
	for _, e := range d.opened[max(len(d.opened)-searched, 0):] {
		if e.Decoded != nil && e.AllKnown && isSameMemory(value, e.Current.Value) {
			if generated, ok := e.Decoded.(wire.Message); ok {
				return generated.CopyWire(d.scratch.Heap(), false)
			}
		}
	}
	return nil
}

func isSameMemory(a, b []byte) bool { return len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] }

// obstacle returns why the run cannot end its transaction with the given outcome, or else PathDirect.
func (d *directRun) obstacle(out *txnfunc.Outcome) Path {
	switch {
	case out.State == txnfunc.Returned:
		// The general path locks the instances for whose changes the batch has no room. The record of a change repeats its
		// key, and so can take up to twice what the run has counted.
		if d.writes > 0 && len(d.opened) > 1 && !d.x.out.hasRoom(2*d.changeBytes) {
			return PathBusy
		}
	case out.State == txnfunc.Suspended:
		return d.blockedBy
	case slices.ContainsFunc(d.v.Steps, mayBeInvalid): // the general path refuses such a call before it records it
		return PathUnusual
	case out.State == txnfunc.Invalid && d.v.Txn.Accepted && d.interrupted != timedOut:
		cause := d.x.env.causeOf(out.Err)
		if d.interrupted == missedDeadline || cause == driver.Transient || cause == driver.Outdated {
			return PathUnusual // it has to wait for another attempt
		}
	}
	return PathDirect
}

// mayBeInvalid reports whether a call has invalid text. One with a result has found its instance and its command.
func mayBeInvalid(s *rkcyv1.Step) bool {
	return s.Result == nil && (txnlimit.CheckKey(s.Key) != nil || !utf8.ValidString(s.Concern) || !utf8.ValidString(s.Command))
}
