package engine

import (
	"container/heap"
	"fmt"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file finds visits whose handler kills the process or never returns, and dead-letters them.
// See "Handlers that hang or crash" in docs/design.md.

const (
	// carefulAfterCrashes is how many owners in a row must die before a partition records its attempts.
	// After one crash it does not, so an ordinary failover runs at full speed.
	carefulAfterCrashes = 2
	// maxVisitAttempts is how many attempts of a visit may fail to return before it is dead-lettered.
	maxVisitAttempts = 2
	// maxCallAttempts is the same for external calls. It is one more because the first attempt runs
	// concurrently with other calls.
	maxCallAttempts = 3
	// maxSuspects bounds the suspects of a partition, and so the size of a checkpoint.
	maxSuspects = 64
	// stableAfterMs is how long an owner must survive after it has caught up for the crash count to be reset.
	stableAfterMs = 3000
	// suspectLifeMs is how long a suspect is remembered if its visit does not run again.
	suspectLifeMs = 3_600_000
	// attemptsPerBatch bounds the recorded attempts in a batch, so that slow progress is still committed.
	attemptsPerBatch = 32
)

// suspectID identifies a visit across owners and wait-die restarts.
type suspectID struct {
	txn   txn.ID
	visit uint32 // index in the plan
	undo  bool
}

func suspectOf(v *rkcyv1.Visit) suspectID {
	return suspectID{txn.ID(v.GetTxn().GetId()), uint32(protocol.PlanIndex(v)), protocol.Undoing(v)} //nolint:gosec // few visits
}

// suspect is a visit whose handler was started and has not been seen to return.
type suspect struct {
	suspectID
	attempts uint32
	lastMs   int64 // start of the last attempt, Unix ms

	// The other fields are not stored.

	// calling is set while this owner's external call is in progress.
	calling bool
	// deadBefore, if not 0, says that the visit is dead-lettered in a batch with a lower number.
	deadBefore uint64
}

// attempt is the visit whose handlers are running.
type attempt struct {
	part  *partition
	visit *rkcyv1.Visit
	// recorded is set if the attempt is in a checkpoint. The engine then holds Config.exclusive.
	recorded bool
}

func (p *partition) suspect(id suspectID) *suspect {
	if i := slices.IndexFunc(p.suspects, func(s suspect) bool { return s.suspectID == id }); i >= 0 {
		return &p.suspects[i]
	}
	return nil
}

// saveSuspects writes a copy of the last checkpoint with the current suspects, and waits for it.
func (e *Engine) saveSuspects(p *partition) {
	p.checkpoint.Sequence++
	p.checkpoint.Crashes, p.checkpoint.suspects = p.crashes, slices.Clone(p.suspects)
	p.suspectsSequence = p.checkpoint.Sequence
	p.state.records++
	e.cfg.SaveCheckpoint(p.tp, p.checkpoint)
}

// addAttempt durably counts an attempt of a visit.
func (e *Engine) addAttempt(p *partition, v *rkcyv1.Visit, calling bool) {
	s := p.suspect(suspectOf(v))
	if s == nil {
		p.suspects = append(p.suspects[max(len(p.suspects)-maxSuspects+1, 0):], suspect{suspectID: suspectOf(v)})
		s = &p.suspects[len(p.suspects)-1]
	}
	s.attempts, s.lastMs, s.calling = s.attempts+1, e.nowMs, calling
	e.outBytes += e.cfg.limits.full() / attemptsPerBatch
	e.saveSuspects(p)
}

// clearSuspect durably records that the handler of a visit has returned.
func (e *Engine) clearSuspect(p *partition, v *rkcyv1.Visit) {
	if s := p.suspect(suspectOf(v)); s != nil && s.deadBefore == 0 {
		id := s.suspectID
		p.suspects = slices.DeleteFunc(p.suspects, func(s suspect) bool { return s.suspectID == id })
		e.saveSuspects(p)
	}
}

// beginAttempt is called before the handlers of a visit run. It returns false if it has dead-lettered the
// visit instead. Otherwise endAttempt follows.
func (e *Engine) beginAttempt(p *partition, v *rkcyv1.Visit) bool {
	e.attempt = attempt{part: p, visit: v}
	if !e.careful && len(p.suspects) == 0 || reads(v) {
		return true
	}
	s := p.suspect(suspectOf(v))
	switch {
	case s == nil && !e.careful:
		return true
	case s != nil:
		e.excuseCalls()
		if s.attempts >= maxVisitAttempts {
			e.deadLetterSuspect(p, s, v)
			return false
		}
	}
	e.cfg.Exclusive.Lock()
	e.attempt.recorded = true
	e.addAttempt(p, v, false)
	return true
}

func (e *Engine) endAttempt() {
	if a := e.attempt; a.recorded {
		e.clearSuspect(a.part, a.visit)
		e.cfg.Exclusive.Unlock()
	}
}

// AbandonAttempt counts the running attempt, whose handler has timed out. The engine must not be used afterwards.
func (e *Engine) AbandonAttempt() {
	if a := e.attempt; a.recorded {
		e.cfg.Exclusive.Unlock()
	} else {
		e.addAttempt(a.part, a.visit, false)
	}
}

// excuseCalls takes back the repeated attempts of external calls, because a visit explains the last crash.
func (e *Engine) excuseCalls() {
	for _, p := range e.order {
		changed := false
		for _, w := range p.timers.byKey {
			if w.calling == nil {
				continue
			}
			if s := p.suspect(suspectOf(w.visit)); s != nil && s.attempts > 1 {
				s.attempts, changed = 1, true
			}
		}
		if changed {
			e.saveSuspects(p)
		}
	}
}

// dropCallAttempts forgets the external calls in progress, and reports whether there were any. It is called when
// a living owner gives up the partition, which proves that they have not killed it.
func (p *partition) dropCallAttempts() bool {
	n := len(p.suspects)
	p.suspects = slices.DeleteFunc(p.suspects, func(s suspect) bool { return s.calling })
	return len(p.suspects) < n
}

// discard is called before a living worker drops the engine.
func (e *Engine) discard() {
	for _, p := range e.order {
		if p.dropCallAttempts() {
			e.saveSuspects(p)
		}
	}
}

// suspectCallPauseMs is how long an external call waits before it asks again for its turn.
const suspectCallPauseMs = 100

// beginCallAttempt is called before an external call. It returns false if it has dead-lettered or postponed the call instead.
func (e *Engine) beginCallAttempt(p *partition, w *parked) bool {
	if !e.careful {
		return true
	}
	s := p.suspect(suspectOf(w.visit))
	calls, repeating := e.recordedCalls()
	switch {
	case s != nil && s.attempts >= maxCallAttempts:
		s.deadBefore = e.building + 1 // so that endCall keeps the suspect
		e.endCall(p, w)
		e.deadLetterSuspect(p, s, e.withCallResult(w, nil))
		return false
	case s != nil && calls > 0, repeating, calls >= maxSuspects/2, s == nil && e.nowMs < e.holdCallsMs:
		if s != nil { // a suspect runs alone, so new calls must not starve it
			e.holdCallsMs = e.nowMs + 2*suspectCallPauseMs
		}
		if w.dueMs = e.nowMs + suspectCallPauseMs; w.at >= 0 {
			heap.Fix(&p.timers.due, w.at)
		} else {
			heap.Push(&p.timers.due, w)
		}
		return false
	}
	e.addAttempt(p, w.visit, true)
	return true
}

// recordedCalls returns how many recorded calls are in progress, and whether one of them was a suspect before.
func (e *Engine) recordedCalls() (n int, repeating bool) {
	for _, p := range e.order {
		for _, s := range p.suspects {
			if s.calling {
				n, repeating = n+1, repeating || s.attempts > 1
			}
		}
	}
	return n, repeating
}

// deadLetterSuspect ends a visit as a panic in its first step would. A compensation is not tried again: its saga is stuck at once.
func (e *Engine) deadLetterSuspect(p *partition, s *suspect, v *rkcyv1.Visit) {
	s.deadBefore = e.building + 1
	_, key := protocol.Instance(v)
	ctx, step := e.context(p, v, key, nil), protocol.StepAt(v, protocol.StepsOf(v)[0])
	reason := fmt.Sprintf("handler crashed its process or timed out in %d attempts", s.attempts)
	e.cfg.Logger.Error("a "+reason+"; the visit is dead-lettered", "txn_id", ctx.TxnID().String(), "concern", ctx.Concern(), "key", key, "command", step.GetCommand())
	e.quarantineStep(ctx, v, step, reason)
	if protocol.Undoing(v) {
		v = &rkcyv1.Visit{Txn: v.GetTxn(), Attempt: v.GetAttempt(), Visit: v.GetVisit(), Results: v.GetResults(), Undo: v.GetUndo(), Tries: compensationTries}
	}
	e.refuse(p, v, stepError(txn.Errorf(errcode.Internal, "the %s; fix it, then redrive the dead letter or retry the saga", reason), step))
}

// forgetDeadSuspects drops the suspects that a committed batch has dead-lettered.
func (p *partition) forgetDeadSuspects(batch uint64) {
	p.suspects = slices.DeleteFunc(p.suspects, func(s suspect) bool { return s.deadBefore != 0 && s.deadBefore <= batch+1 })
}

// reviewSuspects resets the crash count once the owner has proved stable, and drops old suspects.
func (e *Engine) reviewSuspects(p *partition) {
	p.suspects = slices.DeleteFunc(p.suspects, func(s suspect) bool { return !s.calling && e.nowMs-s.lastMs > suspectLifeMs })
	switch {
	case p.crashes == 0:
	case p.isBehind() || p.stableMs == 0:
		p.stableMs = e.nowMs + stableAfterMs
	case e.nowMs < p.stableMs:
	case p.hasInheritedCalls():
		p.stableMs = e.nowMs + stableAfterMs
	default:
		p.crashes, p.touched = 0, true
	}
}

// hasInheritedCalls reports whether an external call that may have killed the previous owner has yet to return.
func (p *partition) hasInheritedCalls() bool {
	for _, w := range p.timers.byKey {
		if w.restored && !w.returned && (w.underWay || p.suspect(suspectOf(w.visit)) != nil) {
			return true
		}
	}
	return false
}
