package engine

import (
	"cmp"
	"slices"
	"unicode/utf8"
	"unsafe"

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
	// requestBytes is the size of the encoded request.
	requestBytes int

	// handles is set if a call may go to a modelapi.Handler.
	handles bool
	// hasRepeated is set once a second such call has changed an instance, and expectsRepeats if that happened in the last run of
	// the function.
	hasRepeated, expectsRepeats bool
	// result is the memory for the result of the running plain call.
	result *rkcyv1.StepResult
	// handling is the watchdog's handle for the call that is in a modelapi.Handler, and otherwise 0.
	handling uint64
	// observed is set if the Observer waits for the end of that call.
	observed bool
}

// begin prepares the run for the request in d.visit, which runs in p. It keeps the memory of the last run.
func (d *directRun) begin(p *partition) {
	r, v := &d.run, &d.visit
	r.scratch.Reset()
	r.reset()
	d.hot.beginRun()
	r.progress, r.p, r.unit = progress{}, p, v.Txn.Call
	// A run that comes near the limit gives up, so it needs only a bound for the size of the request.
	r.maxCallBytes = r.x.env.cfg.limits.record - txnstate.MaxCallsSize(v, d.requestBytes)
	r.asksAgain = v.Txn.ReplyTo.GetAsksAgain()
	v.Steps = r.scratch.List()
	r.x.env.cache.BeginRun()
}

// forget drops all references to instances and their partitions.
func (d *directRun) forget() {
	d.reset()
	d.hot.clear()
}

// runFunction runs a function with all its calls and their added steps.
func (d *directRun) runFunction(f *directFunction, out *txnfunc.Outcome) {
	r, runner := &d.run, d.x.runner
	if w := r.x.env.cfg.Watchdog; w != nil {
		defer w.EndRun(w.BeginRun(r.v, r.unit))
	}
	runner.prepare(r)
	d.handles = runner.call.Plain && !r.asksAgain
	observed := runner.functionStarted(r.v)
	r.watch = runner.gauge.Begin(r.v, r.unit)
	d.expectsRepeats, d.hasRepeated = f.repeats, false
	f.bound.Run(r.v, d, r.scratch, out)
	f.repeats = d.hasRepeated
	if out.State == txnfunc.Interrupted {
		d.endInterrupted(out)
	} else {
		r.unwatch()
	}
	runner.functionFinished(observed, r.p, r.v, r.unit, out)
	if out.State != txnfunc.Returned || r.defers {
		r.conclude(out)
	}
}

// Result implements txnfunc.DirectHost. It finds the results that are the current value of a recently opened instance.
func (d *directRun) Result(s *rkcyv1.Step) proto.Message {
	const searched = 4
	if d.hotRows == 0 { // other instances are seldom decoded between their calls
		return nil
	}
	value := s.Result.Value
	for i := max(len(d.opened)-searched, 0); i < len(d.opened); i++ {
		if e := d.opened[i]; isSameMemory(value, e.Current.Value) && e.AllKnown {
			if generated, ok := e.Decoded.(wire.Message); ok {
				return generated.CopyWire(d.scratch.Heap(), false)
			}
		}
	}
	return nil
}

func isSameMemory(a, b []byte) bool {
	return unsafe.SliceData(a) == unsafe.SliceData(b) && len(a) == len(b) && len(a) > 0 //nolint:gosec // only compares addresses
}

// obstacle returns why the run cannot end its transaction with the given outcome, or else PathDirect.
func (d *directRun) obstacle(out *txnfunc.Outcome) Path {
	switch {
	case d.callBytes > d.maxCallBytes: // only the general path knows which call has exceeded the limit
		return PathUnusual
	case out.State == txnfunc.Returned:
		// The general path locks the instances for whose changes the batch has no room. The record of a change repeats its
		// key, and so can take up to twice what the run has counted.
		if d.writes > 0 && len(d.opened) > 1 && !d.x.out.hasRoom(2*d.changeBytes) {
			return PathBusy
		}
	case out.State == txnfunc.Suspended:
		return cmp.Or(d.blockedBy, PathUnusual)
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
	if s.Result != nil {
		return false
	}
	return txnlimit.CheckKey(s.Key) != nil || s.Concern == "" || s.Command == "" || !utf8.ValidString(s.Concern+" "+s.Command)
}
