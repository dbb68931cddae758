package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// site implements driver.Partition and modelapi.Schedule, which document its methods. It has no access to the executor.
type site struct {
	env     *environment
	out     *output
	loader  *loader
	crashes *crashTracker
	p       *partition
}

func (s *site) Env() driver.Env {
	cfg := &s.env.cfg
	return driver.Env{
		NowMs: s.env.nowMs, RecordBytes: cfg.limits.record, TimerBytes: s.env.timerLimit(s.p),
		Strict: cfg.StrictReplay, Config: s.env.configSet, Router: cfg.Router, Logger: cfg.Logger,
	}
}

func (s *site) Scratch() *rkcyv1.Response { return &s.out.scratch }

func (s *site) Model() modelapi.Model { return s.p.concern.Model }

func (s *site) Peek(key string) *rkcyv1.Instance { return s.p.instances.Peek(key) }

func (s *site) LoadFailed(key string) bool {
	// The failure does not matter if the instance has reached memory in another way.
	return s.loader.errOf(s.p, key) != nil && !s.p.instances.Has(key)
}

func (s *site) Missing(v *rkcyv1.Visit) *txn.Error {
	_, key := txnstate.Instance(v)
	if err := s.loader.errOf(s.p, key); err != nil {
		// Even an unreadable row can be corrected. A caller is told that a retry is futile until then, but accepted work
		// has nobody to run it again, and so waits as in any outage.
		if txnstate.IsAccepted(v) {
			s.p.loads.failure = loadFailure{key: key, err: txn.AsError(err), timeMs: s.env.nowMs}
			outage := *txn.AsError(err)
			outage.Code = errcode.Unavailable
			err = &outage
		}
		return errNotLoaded(v, err)
	}
	// Admission makes a visit wait until its instance is loaded or the load has failed, so no other case should exist.
	return txn.Errorf(errcode.Internal,
		"%s %q was not loaded from the database before its step ran; this is a bug, please report it", s.p.concern.Name(), key)
}

func (s *site) Cancelled(v *rkcyv1.Visit) bool {
	return s.p.cancels.applies(v, s.env.nowMs) && s.env.cfg.driverOf(v).Cancellable(v, true)
}

func (s *site) DeadLetter(v *rkcyv1.Visit, reason string) {
	if s.out.deadLettered == attemptOf(v) { // a handler or function has just panicked or timed out
		return
	}
	s.out.deadLetterStep(s.p, v, v.GetTxn().GetCall(), reason)
}

func (s *site) Timers() *timers.Queue { return s.p.timers }

func (s *site) ScheduledID(key, name string) (id txn.ID, found bool) {
	if t := s.p.timers.Holder(key, name); t != nil {
		return t.ID(), true
	}
	return id, false
}

func (s *site) CheckRoom(t *rkcyv1.Transaction) *txn.Error {
	return s.p.timers.CheckQuota(t, s.env.callTotals[s.p.concern.Name()].OverQuota)
}

func (s *site) Suspend(t *timers.Timer) { s.out.suspend(s.p, t) }

func (s *site) MaxTimerBytes(in timers.Room) (most int64) {
	for _, p := range s.env.sorted {
		most = max(most, p.timers.Bytes(in)*s.env.shares(s.p)/s.env.shares(p)) // each relative to its own limit
	}
	return most
}

func (s *site) HasRoomForSaga(v *rkcyv1.Visit) bool {
	// The last quarter is for the sagas that have started to grow, because they would be shed at the limit.
	limit := s.env.timerLimit(s.p) / 4 * 3
	return s.MaxTimerBytes(timers.Scheduled) <= limit && !s.env.exceedsTimerShare(s.p, v, limit)
}

func (s *site) StartCall(c *driver.Call) bool {
	p, t := s.p, c.Timer
	switch exhausted, wait := s.crashes.beginCall(p, t.Visit); {
	case exhausted != nil: // the driver has it dead-lettered
		return false
	case wait: // a call that may have caused the crashes has to run alone
		p.timers.Schedule(t, s.env.nowMs+candidateCallPauseMs)
	default:
		p.timers.Unschedule(t) // otherwise the timer would fire again during the call
		c.Partition, t.Calling = p.tp, true
		c.Recorded = s.crashes.recording
		p.touched = true // force a commit, which confirms ownership before the call starts
		s.out.effects.calls = append(s.out.effects.calls, c)
	}
	return true
}

func (s *site) EndCalls(t *timers.Timer) {
	s.crashes.clear(s.p, t.Visit)
	s.p.timers.Remove(t)
}
