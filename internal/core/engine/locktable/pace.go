package locktable

import (
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// pace measures how long the waiters of an entry hold its lock. It exists only in memory.
type pace struct {
	// startedMs is when a waiter last started, in Unix ms, or 0 once the end of its hold has been noted.
	startedMs int64
	// holdsMs are the last two holds that took any time.
	holdsMs [2]int64
}

// noteRelease ends the hold of the last waiter that has started.
func (p *pace) noteRelease(nowMs int64) {
	if p.startedMs != 0 && nowMs > p.startedMs {
		p.holdsMs = [2]int64{p.holdsMs[1], nowMs - p.startedMs}
	}
	p.startedMs = 0
}

// TryStart reports whether a waiter that Next has returned has enough time left to be worth the lock.
//
// The queue serves the oldest first, so under lasting overload each waiter starts just before txnstate.WaitLimitMs. That
// leaves it a second at most. If hops take longer, as they do while the brokers are slow, every waiter would take the
// lock only to miss its deadline, and nothing would commit.
func (s *Entry) TryStart(v *rkcyv1.Visit, nowMs int64) bool {
	s.pace.noteRelease(nowMs)
	if txnstate.WaitLimitMs(v) < nowMs {
		return false
	}
	// One long hold, as during a takeover, says nothing about the next. A hold that has failed was cut short, hence twice.
	neededMs := 2 * min(s.pace.holdsMs[0], s.pace.holdsMs[1])
	deadlineMs := txnstate.DeadlineMs(v)
	neededMs = min(neededMs, (deadlineMs-v.GetTxn().GetSubmitTimeMs())/2) // or a short timeout would never get its chance
	hasNothingToLose := txnstate.CanShed(v) && !txnstate.IsAccepted(v)
	if hasNothingToLose && deadlineMs-nowMs < neededMs {
		return false
	}
	s.pace.startedMs = nowMs
	return true
}
