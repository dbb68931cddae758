package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Accepted work is a transaction that the platform has promised to run, although no caller waits
// for it or would retry it (see protocol.IsAccepted). The engine therefore retries it, using
// timers, for as long as an outage lasts. Its deadline applies to each attempt separately, and an
// attempt that misses it doubles the timeout of the next.

// The pause before a retry grows by retryPauseMs each time, up to maxRetryPauseMs.
const (
	retryPauseMs    = 1000
	maxRetryPauseMs = 30_000
)

// retryTime returns when the nth retry is due, in Unix ms.
func (env *environment) retryTime(n uint32) int64 {
	return env.nowMs + min(retryPauseMs*int64(n), maxRetryPauseMs)
}

// failTransient rejects a visit for a transient reason: the database is down, memory is full, or
// the deadline has passed. Accepted work is retried instead: the transaction releases its locks and
// restarts or, if it is a saga whose earlier steps have committed, repeats only the current step.
func (x *executor) failTransient(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	if !protocol.IsAccepted(v) || protocol.Undoing(v) || !protocol.MayRunAgain(err.ToProto()) {
		x.sagas.failPersistent(p, v, err)
		return
	}
	p.touched = true
	late := protocol.DeadlineMs(v) < x.env.nowMs
	x.release(v, false)
	next := protocol.Restart(v)
	if next.GetSaga() == nil {
		startAt(next, x.env.retryTime(v.GetAttempt()))
		x.forward(p, withTimeToRun(next, late))
		return
	}
	next.Tries++
	due := x.env.retryTime(next.GetTries())
	startAt(next, due)
	x.out.suspend(p, &timers.Timer{Visit: withTimeToRun(next, late), DueMs: due})
}

// accept makes a saga accepted work, and gives its next step at least the default timeout. From its first effect on,
// the deadline that its caller has chosen limits only how long that caller waits.
func accept(v *rkcyv1.Visit, nowMs int64) {
	t := v.GetTxn()
	t.Accepted, t.DeadlineMs = true, max(t.GetDeadlineMs(), nowMs+protocol.DefaultTimeout.Milliseconds())
}

// startAt makes the attempt of v start at the Unix time ms, which turns its transaction into accepted work. The
// deadline shifts by the same amount. The effective time, which handlers see, is unchanged.
func startAt(v *rkcyv1.Visit, ms int64) {
	t := v.GetTxn()
	earliest := max(t.GetSubmitTimeMs(), t.GetEffectiveTimeMs())
	ms = max(ms, earliest)
	t.DeadlineMs += ms - max(t.GetNotBeforeMs(), earliest)
	t.NotBeforeMs = ms
}

// withTimeToRun extends the deadline of v, a retry passed to startAt, in place. The retry gets at least
// the default timeout. If late is true, the previous attempt missed its deadline, and the retry gets twice
// that attempt's timeout, up to txn.MaxTimeout. Without the doubling, work that always takes longer than its
// timeout would be retried forever.
func withTimeToRun(v *rkcyv1.Visit, late bool) *rkcyv1.Visit {
	t := v.GetTxn()
	timeoutMs := t.GetDeadlineMs() - t.GetNotBeforeMs()
	if late {
		timeoutMs = min(2*timeoutMs, txn.MaxTimeout.Milliseconds())
	}
	t.DeadlineMs = max(t.GetDeadlineMs(), t.GetNotBeforeMs()+max(timeoutMs, protocol.DefaultTimeout.Milliseconds()))
	return v
}
