package engine

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The engine does nothing else while it runs a function, and its own time stands still. It therefore asks the Watchdog
// between the calls of a function, and between the units of a transaction. See docs/design/transactions.md#time-limits.

// maxStayMs is the duration of a Step after which transactions of several units continue through the log.
const maxStayMs = 1000

// readsPerClock is the number of built-in reads for which a read-only function checks its deadline once.
const readsPerClock = 64

// interruption is the reason why a run was stopped between two calls. It is 0 if the run was not stopped.
type interruption int

const (
	// missedDeadline means that the deadline of the transaction has passed.
	missedDeadline interruption = iota + 1
	// timedOut means that the run has exceeded the time limit of the Watchdog.
	timedOut
)

// runWatched is run.run under the time limit of the Watchdog.
func (r *run) runWatched() txnfunc.Outcome {
	if d := r.x.env.cfg.Watchdog; d != nil && r.unit.GetFunction() != "" {
		defer d.EndRun(d.BeginRun(r.v, r.unit))
	}
	return r.run()
}

// mayBeLate reports whether the next call needs checkTime.
func (r *run) mayBeLate() bool { return r.x.runner.gauge.MayBeLate(r.v.Txn.DeadlineMs) && r.tried > 0 }

// checkTime returns an error, and sets r.interrupted, if the run has no time left for the call s, which is not its first.
// A run always makes the steps that the engine adds to a call.
func (r *run) checkTime(s *rkcyv1.Step) *txn.Error {
	env := r.x.env
	d := env.cfg.Watchdog
	// A single command has no second call before which it could be stopped. The watchdog abandons it if it hangs.
	if d == nil || r.unit.Function == "" || s.Owner != "" {
		return nil
	}
	if d.TimedOut() {
		r.interrupted = timedOut
		return errOutOfTime()
	}
	// Reading the clock would add much to the cost of a plain read.
	mayBePlain := r.unit.Access == rkcyv1.Access_ACCESS_READ && s.Command == txn.CommandRead
	if mayBePlain && r.tried%readsPerClock != 0 {
		return nil
	}
	nowMs := d.Now().UnixMilli()
	if nowMs <= r.v.Txn.DeadlineMs || nowMs <= txnstate.DeadlineMs(r.v) { // the first comparison is only a shortcut
		return nil
	}
	r.interrupted, r.v.Target = missedDeadline, txnstate.Hint(s) // the error names the target
	env.nowMs = max(env.nowMs, nowMs)                            // a retry is scheduled from this time
	return errOutOfTime()
}

func errOutOfTime() *txn.Error {
	return txn.Errorf(errcode.DeadlineExceeded, "the function has run out of time")
}

// rejectInterrupted ends a run that checkTime has stopped.
func (x *executor) rejectInterrupted(r *run) {
	p, v := r.p, r.v
	// A retry may meet a later deadline, whereas a function that exceeds the limit would block the worker again.
	if r.interrupted == missedDeadline {
		x.fail(p, v, driver.Transient, txnstate.ErrDeadline(v))
		return
	}
	name := r.unit.GetFunction()
	x.env.cfg.Logger.Error("a function timed out; the visit is dead-lettered", "txn_id", txn.ID(v.GetTxn().GetId()).String(),
		"function", name, "calls", len(v.GetSteps()))
	x.deadLetterVisit(p, v, fmt.Sprintf("function %s ran for longer than the handler timeout", name))
}

// mustYield reports whether v has to let other work run before the next of its units.
func (env *environment) mustYield(v *rkcyv1.Visit) bool {
	d := env.cfg.Watchdog
	return d != nil && !txnstate.IsIsolated(v.GetTxn()) && d.Now().UnixMilli()-env.nowMs > maxStayMs
}
