package saga

import (
	"fmt"
	"hash/crc32"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// recordedTimeout limits a best-effort call that is driver.Call.Recorded.
const recordedTimeout = time.Second

// isBestEffort reports whether the call of t may be given up. A compensation never is.
func isBestEffort(p driver.Partition, t *timers.Timer) bool {
	c := modelOf(p).External(t.Visit)
	return c != nil && c.External.BestEffort && !txnstate.Undoing(t.Visit)
}

// bestEffortPauseMs returns the pause after the latest failure of t. Jitter shortens it by up to half, or the calls that
// a busy destination has turned away together would all return together.
func bestEffortPauseMs(o *rkcyimpl.External, t *timers.Timer) int64 {
	failed := t.Call.GetFailed()
	pauseMs := backoffMs(o, 2*(failed-1))                             // it quadruples
	jitter := crc32.ChecksumIEEE(fmt.Append(nil, failed, callKey(t))) // the driver must be deterministic
	return pauseMs - int64(jitter)%max(pauseMs/2, 1)
}

// endAttempt ends the step of a delivery whose call has failed, and has its function schedule the retry for dueMs.
func endAttempt(p driver.Partition, t *timers.Timer, dueMs int64) driver.Next {
	p.EndCalls(t)
	return afterStep(p, t.Visit, &rkcyv1.StepResult{
		Error: txnstate.ErrorToProto(errCallFailed(t, "will be retried")), Uncertain: true,
		Retry: &rkcyv1.CallState{SinceMs: t.Call.GetSinceMs(), Failed: t.Call.GetFailed(), Key: callKey(t), DueMs: dueMs},
	})
}

// firstCallState returns the state in which the step of v begins its calls. The retry of a delivery continues where
// endAttempt has left off.
func firstCallState(v *rkcyv1.Visit, nowMs int64) *rkcyv1.CallState {
	retry := txnstate.DeliveryOf(v.GetTxn()).GetRetry()
	if retry == nil {
		return &rkcyv1.CallState{SinceMs: nowMs}
	}
	retry.SinceMs += nowMs - retry.GetDueMs() // an outage of the platform does not count against the destination
	return retry
}
