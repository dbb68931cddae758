package driver

import (
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Accepted work is a transaction that the platform has promised to run, although no caller waits
// for it or would retry it (see txnstate.IsAccepted). Its driver therefore retries it, using
// timers, for as long as an outage lasts. Its deadline applies to each attempt separately, and an
// attempt that misses it doubles the timeout of the next.

const (
	// The pause before a retry grows by RetryPauseMs each time, up to MaxRetryPauseMs.
	RetryPauseMs    = 1000
	MaxRetryPauseMs = 30_000
	// MaxUpgradeTries is the number of tries after which accepted work gives up a function that diverges. The tries are
	// delayed, so that it outlasts a rolling upgrade of a few minutes.
	MaxUpgradeTries = 25
)

// RetryTime returns when the nth retry is due, in Unix ms.
func RetryTime(nowMs int64, n uint32) int64 {
	return nowMs + min(RetryPauseMs*int64(n), MaxRetryPauseMs)
}

// MayRetry reports whether v is retried after a Transient failure with the given error.
func MayRetry(v *rkcyv1.Visit, err *txn.Error) bool {
	return txnstate.IsAccepted(v) && txnstate.MayRunAgain(txnstate.ErrorToProto(err))
}

// GiveUp must be called before a failure ends or undoes the transaction of v. If that is accepted work, and the failure is
// the platform's, GiveUp writes a dead letter, because nobody may ever ask for the outcome.
func GiveUp(p Partition, v *rkcyv1.Visit, cause Cause, err *txn.Error) {
	if txnstate.IsAccepted(v) && isPlatformFailure(cause, err) {
		p.DeadLetter(v, err.Message)
	}
}

func isPlatformFailure(cause Cause, err *txn.Error) bool {
	// The client could not know how large its transaction would grow. The cause does not matter, because some limits
	// fail only a call, whose error the function then passes on.
	if err.Details[errdetail.LimitBytes] != "" || err.Details[errdetail.LimitCount] != "" {
		return true
	}
	if cause == Refused || cause == Stopped { // the application has decided
		return false
	}
	switch err.Code {
	case errcode.Unavailable, errcode.ResourceExhausted, errcode.DeadlineExceeded, errcode.Aborted,
		errcode.Unimplemented, errcode.Internal, errcode.DataLoss:
		return true
	default: // it was cancelled, or the request is invalid or not allowed
		return false
	}
}

// StartAt makes the attempt of v start at the Unix time ms, which turns its transaction into accepted work. The
// deadline shifts by the same amount. The due time is unchanged.
func StartAt(v *rkcyv1.Visit, ms int64) {
	t := v.GetTxn()
	earliest := max(t.GetSubmitTimeMs(), t.GetEffectiveTimeMs())
	ms = max(ms, earliest)                                 // it must not start before it is due
	t.DeadlineMs += ms - max(t.GetNotBeforeMs(), earliest) // NotBeforeMs is the previous start, if there was one
	t.NotBeforeMs = ms
}

// RetryAt is like StartAt for a retry, which gets at least the default timeout. If the previous attempt has missed its
// deadline by nowMs, the retry gets twice that attempt's timeout, up to txn.MaxTimeout. Without the doubling, work that
// always takes longer than its timeout would be retried forever.
func RetryAt(v *rkcyv1.Visit, ms, nowMs int64) {
	t, late := v.GetTxn(), txnstate.DeadlineMs(v) < nowMs
	StartAt(v, ms)
	timeoutMs := t.GetDeadlineMs() - t.GetNotBeforeMs()
	if late {
		timeoutMs = min(2*timeoutMs, quantity.CeilMs(txn.MaxTimeout))
	}
	t.DeadlineMs = max(t.GetDeadlineMs(), t.GetNotBeforeMs()+max(timeoutMs, quantity.CeilMs(txnstate.DefaultTimeout)))
}

// AwaitUpgrade turns an Outdated or Diverged failure into a Transient or Rejected one. Accepted work is retried,
// because it may succeed once all processors have the same program. It waits for a missing function or command
// without limit, because a rollback can last days, but is dead-lettered if its function keeps diverging.
func AwaitUpgrade(p Partition, v *rkcyv1.Visit, cause Cause, err *txn.Error) (Cause, *txn.Error) {
	switch {
	case !txnstate.IsAccepted(v): // its caller gets the error, and can retry
	case (cause == Outdated || v.GetMismatches() < MaxUpgradeTries) && !p.Env().Strict: // a unit test has no upgrade to wait for
		return Transient, txn.Errorf(errcode.Aborted, "%s", err.Message) // with a code that MayRetry accepts
	default:
		p.DeadLetter(v, err.Message)
	}
	return Rejected, err
}
