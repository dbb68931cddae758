package txnfunc

import (
	"iter"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A Coroutine keeps a function in memory while it needs a result, so that it can continue instead of being replayed.
// A function that shares nothing with others cannot tell the difference, and the recorded calls remain all the state
// that its transaction has. It is therefore always safe to Stop a Coroutine, and to replay the function later.
//
// The function runs on a goroutine of its own, but only during a call of a method, to which it passes on a panic or
// runtime.Goexit. The owner must call Stop in the end. The zero value is ready for use, and a nil *Coroutine always
// replays.
type Coroutine struct {
	// next and stop come from iter.Pull. They are nil unless a function is running or suspended.
	next func() (Outcome, bool)
	stop func()
	// tx is the function's Tx, and last the outcome with which it has ended.
	tx   *tx
	last Outcome
}

// IsSuspended reports whether c has a function that can continue.
func (c *Coroutine) IsSuspended() bool { return c != nil && c.next != nil }

// Run is like Set.Run, but continues the function if c has it. v and host must then be the same as before.
func (c *Coroutine) Run(s Set, v *rkcyv1.Visit, host Host) Outcome {
	if c == nil {
		return s.Run(v, host)
	}
	if !c.IsSuspended() {
		c.start(unitTx(v, host), s.runUnit)
	}
	return c.resume()
}

// RunSaga is like Set.RunSaga, but continues the function if c has it. The steps of v must then be the very messages
// that the earlier outcomes have listed.
func (c *Coroutine) RunSaga(s Set, v *rkcyv1.Visit) Outcome {
	if c == nil {
		return s.RunSaga(v)
	}
	// After a failure, a saga drops the steps that were queued behind it. Only a replay can take those calls back.
	if c.IsSuspended() && len(c.tx.calls) != len(v.GetSaga().GetSteps()) {
		c.Stop()
	}
	if !c.IsSuspended() {
		c.start(sagaTx(v), s.runSaga)
	}
	return c.resume()
}

func (c *Coroutine) start(t *tx, run func(*tx) Outcome) {
	c.tx = t
	c.next, c.stop = iter.Pull(func(yield func(Outcome) bool) {
		t.yield = yield
		c.last = run(t)
	})
}

func (c *Coroutine) resume() Outcome {
	out, suspended := c.next()
	if !suspended {
		out, *c = c.last, Coroutine{}
	}
	return out
}

// Stop ends the function, if there is one. The operation in which it waits fails with ErrSuspended, so Stop runs the
// function's code, but never calls its Host.
func (c *Coroutine) Stop() {
	if c.IsSuspended() {
		c.stop()
		*c = Coroutine{}
	}
}

// wait suspends the function until its Coroutine continues it. It returns false if the run has to end instead.
func (t *tx) wait() bool {
	// A run that has skipped a recorded call, or was used by another goroutine, may have to fail. Its end decides that.
	if t.yield == nil || t.stopped != nil || t.unmatched > 0 || t.owner.shared.Load() {
		return false
	}
	out := Outcome{State: Suspended, Calls: t.collected, Independent: t.independent}
	t.collected = nil
	return t.yield(out)
}
