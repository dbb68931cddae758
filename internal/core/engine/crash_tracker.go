package engine

import (
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/origin"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// recordAfterCrashes is the number of consecutive owners that must die before a partition
	// starts to record each handler attempt in a checkpoint. Recording is slow, so a single
	// failover must not trigger it.
	recordAfterCrashes = 2
	// maxVisitAttempts is the number of unfinished attempts after which a visit is dead-lettered.
	maxVisitAttempts = 2
	// maxCallAttempts is the number of unfinished attempts after which an external call is dead-lettered. It
	// is one higher than maxVisitAttempts because the first attempt runs concurrently with other calls, any of
	// which could have caused the crash.
	maxCallAttempts = 3
	// maxCandidates limits the number of visits that a partition tracks as possible causes of a crash (see the
	// type poisonCandidate). Checkpoints store these visits, so it also bounds the size of a checkpoint.
	maxCandidates = 64
	// stableAfterMs is the time that an owner must survive after catching up before it is stable, and stops
	// recording attempts.
	stableAfterMs = 3000
	// forgetAfterMs is the time for which a stable owner keeps the crash count. A fatal request that left no record
	// returns only when its client retries, and the crashes must add up nevertheless.
	forgetAfterMs = 90_000
	// inheritedLoadsMs limits how long loads can postpone stability. It allows for a visit's key lookup,
	// load and reloads, but keeps a long queue of due timers from prolonging the slow recording.
	inheritedLoadsMs = 15_000
	// candidateLifeMs is the time after which a candidate is dropped if its visit has not run again.
	candidateLifeMs = 3_600_000
	// attemptsPerBatch limits the number of handler attempts that one batch records in checkpoints. Recording
	// an attempt waits for a write to the state topic, so the limit keeps commits frequent.
	attemptsPerBatch = 32
	// candidateCallPauseMs is the delay before a postponed external call is tried again.
	candidateCallPauseMs = 100
)

// candidateID identifies a visit across owners and wait-die restarts.
type candidateID struct {
	txn   txn.ID
	visit uint32
}

func candidateOf(v *rkcyv1.Visit) candidateID {
	return candidateID{txn.ID(v.GetTxn().GetId()), v.GetVisit()}
}

// poisonCandidate is a visit that may be a poison message, one that crashes its process: its handler was started, but is
// not known to have returned.
type poisonCandidate struct {
	candidateID
	attempts uint32
	lastMs   int64 // start of the last attempt, Unix ms

	// The remaining fields are not stored in checkpoints.

	// calling is set while this owner's external call is in progress.
	calling bool
	// deadBefore is 1 plus the number of the batch that dead-lettered the visit, or 0 if it has not
	// been dead-lettered.
	deadBefore uint64
}

// crashHistory tracks the crashes of a partition's owners. Checkpoints persist it.
type crashHistory struct {
	// crashes counts the owners that have died in a row.
	crashes uint32
	// caughtUpMs is the time at which this owner finished the partition's backlog, in Unix ms.
	caughtUpMs int64
	// stableMs is the time at which this owner becomes stable, in Unix ms, and stable is set once it has.
	stableMs int64
	stable   bool
	list     []poisonCandidate
	// unsaved is set if list has changed since Engine.PoisonCandidates last returned a checkpoint of the partition.
	unsaved bool
}

func (l *crashHistory) find(v *rkcyv1.Visit) *poisonCandidate {
	if len(l.list) == 0 {
		return nil
	}
	id := candidateOf(v)
	if i := slices.IndexFunc(l.list, func(s poisonCandidate) bool { return s.candidateID == id }); i >= 0 {
		return &l.list[i]
	}
	return nil
}

// dropCalls removes the candidates whose external call is in progress, and reports whether there were
// any. It is called when the owner releases the partition: the owner is still alive, so those calls
// have not crashed it.
func (l *crashHistory) dropCalls() bool {
	n := len(l.list)
	l.list = slices.DeleteFunc(l.list, func(s poisonCandidate) bool { return s.calling })
	return len(l.list) < n
}

// dropDeadLettered drops the candidates that a committed batch has dead-lettered.
func (l *crashHistory) dropDeadLettered(batch uint64) {
	l.list = slices.DeleteFunc(l.list, func(s poisonCandidate) bool { return s.deadBefore != 0 && s.deadBefore <= batch+1 })
}

// crashTracker finds the visits whose handler kills the process or never returns. After repeated
// crashes it records each attempt in a checkpoint before the handler runs, so the next owner knows
// which visit was running. It halts the engine until the caller has written that checkpoint; see
// Engine.PoisonCandidates and docs/design/takeover.md#handlers-that-hang-or-crash.
type crashTracker struct {
	env *environment
	out *output

	// If recording is true, all partitions record their attempts. It is set when any one partition
	// reaches recordAfterCrashes, because that partition's input can cause a local visit in any
	// other.
	recording bool
	// If inCrashLoop is true, requests go through the log before they run. It is set along with recording, but lasts until
	// the crash counts are reset.
	inCrashLoop bool
	// cleared is set if a candidate has been cleared since the engine was last resumed.
	cleared bool
	// attempt is the most recently started attempt.
	attempt attempt
	// pauseCallsMs is the time, in Unix ms, until which new external calls are postponed so that a
	// candidate's call can run alone.
	pauseCallsMs int64
}

// attempt is a run of the handlers of a visit.
type attempt struct {
	part  *partition
	visit *rkcyv1.Visit
	// recorded is set if a checkpoint names the attempt, or is about to.
	recorded bool
	// held is set while the attempt waits for Engine.Resume. origin is then the origin of its visit.
	held   bool
	origin origin.Origin
}

func hasCrashedRepeatedly(p *partition) bool { return p.crashHistory.crashes >= recordAfterCrashes }

func needsRecording(p *partition) bool { return hasCrashedRepeatedly(p) && !p.crashHistory.stable }

func (c *crashTracker) adopt(p *partition) {
	if !needsRecording(p) {
		return
	}
	if !c.inCrashLoop { // a crash counts for all partitions of its process, so one warning stands for them all
		c.env.cfg.Logger.Warn("several processors have crashed in a row, so this one records each handler that it runs, "+
			"which is slower; that ends by itself unless it crashes too, and a clean stop also resets the count",
			"crashes", p.crashHistory.crashes, "ends_after", (stableAfterMs+forgetAfterMs)*time.Millisecond)
	}
	c.recording, c.inCrashLoop = true, true
}

// ForgetCrashes resets the crash counts, because the process is stopping in order. The FinalCheckpoints store that.
//
// Releasing a partition is not enough: a process that restarts after a crash takes its partitions back, so the crashes
// would never add up.
func (e *Engine) ForgetCrashes() {
	for _, p := range e.env.sorted {
		p.crashHistory.crashes = 0
	}
}

// updateRecording ends each precaution once no partition of the engine needs it any more. It never starts one.
func (c *crashTracker) updateRecording() {
	c.recording = c.recording && slices.ContainsFunc(c.env.sorted, needsRecording)
	c.inCrashLoop = c.inCrashLoop && slices.ContainsFunc(c.env.sorted, hasCrashedRepeatedly)
}

// save halts the engine until the candidates of p are in a checkpoint.
func (c *crashTracker) save(p *partition) { p.crashHistory.unsaved, c.env.halted = true, true }

// Halted reports whether Step, Tick or Resume has stopped early, because the engine must record which handler runs
// next, or that a handler has returned. That happens only after repeated crashes. The caller must write the PoisonCandidates,
// and call Resume, before it uses the engine in any other way.
//
// To attribute a crash to a single visit, only one engine of a process may do that at a time, until it is no
// longer halted.
func (e *Engine) Halted() bool { return (e.env.halted || e.crashes.cleared) && e.violation == nil }

// PoisonCandidates yields the process partitions whose candidates have changed, each with a copy of its last checkpoint that
// lists them. The caller writes each checkpoint, waits for it, and reports it to CheckpointWritten. If a write fails,
// it may continue: the next owner then knows less about the cause of a crash.
func (e *Engine) PoisonCandidates(yield func(logrecord.TopicPartition, Checkpoint) bool) {
	for _, p := range e.env.sorted {
		if !p.crashHistory.unsaved {
			continue
		}
		last := &p.checkpoints.last
		last.Sequence++
		last.Crashes, last.candidates = p.crashHistory.crashes, slices.Clone(p.crashHistory.list)
		p.checkpoints.candidatesSequence, p.crashHistory.unsaved = last.Sequence, false
		p.state.CountCheckpoint()
		if !yield(p.tp, *last) {
			return
		}
	}
}

// addAttempt increments the attempt count of a visit.
func (c *crashTracker) addAttempt(p *partition, v *rkcyv1.Visit, calling bool) {
	l := &p.crashHistory
	s := l.find(v)
	if s == nil {
		// At the limit, the oldest entry gives way.
		l.list = append(l.list[max(len(l.list)-maxCandidates+1, 0):], poisonCandidate{candidateID: candidateOf(v)})
		s = &l.list[len(l.list)-1]
	}
	s.attempts, s.lastMs, s.calling = s.attempts+1, c.env.nowMs, calling
	// The attempt adds nothing to the batch but time. Counting it as bytes ends the batch after attemptsPerBatch.
	c.out.bytes += c.env.cfg.limits.full() / attemptsPerBatch
	c.save(p)
}

// clear records that the handler of a visit has returned. That must be durable before another handler runs, or the visit
// would be blamed for that one's crash. The engine halts only then, or at the end of its work, so that one checkpoint
// can both clear a visit and name the next.
func (c *crashTracker) clear(p *partition, v *rkcyv1.Visit) {
	// A dead-lettered visit must stay listed until its dead letter is committed, or a crash would let it run again.
	if s := p.crashHistory.find(v); s != nil && s.deadBefore == 0 {
		id := s.candidateID
		p.crashHistory.list = slices.DeleteFunc(p.crashHistory.list, func(s poisonCandidate) bool { return s.candidateID == id })
		p.crashHistory.unsaved = true
		c.cleared = true
	}
}

// quarantine marks a candidate as dead-lettered by the batch being built. The candidate stays in the list
// until that batch is committed.
func (c *crashTracker) quarantine(s *poisonCandidate) *poisonCandidate {
	s.deadBefore = c.out.number + 1
	return s
}

// beginAttempt is called before the handlers of a visit run. If the visit has had too many attempts, it returns the
// candidate, which the caller dead-letters. If held is true, the caller must leave the visit as it is, and
// Engine.Resume visits it again. Otherwise endAttempt must follow.
func (c *crashTracker) beginAttempt(p *partition, v *rkcyv1.Visit) (exhausted *poisonCandidate, held bool) {
	a := &c.attempt
	if a.held { // Engine.Resume has come back with the visit, whose attempt is now on record
		// Nothing may run while it is held, or a crash would be blamed on the wrong visit.
		if a.visit != v || c.env.halted {
			invariant.Fail(p.tp, "transaction %s runs while the engine is halted", txn.ID(v.GetTxn().GetId()))
		}
		a.held = false
		return nil, false
	}
	*a = attempt{part: p, visit: v}
	s := p.crashHistory.find(v)
	if s != nil { // an earlier attempt of this visit has not returned
		c.excuseCalls()
		if s.attempts >= maxVisitAttempts {
			return c.quarantine(s), false
		}
	}
	// A listed visit is recorded even if the others are not. That is how the attempts of a handler that hangs add up.
	if (s != nil || c.recording) && !isPlainRead(txnstate.Unit(v)) {
		a.recorded = true
		c.addAttempt(p, v, false)
	}
	if c.cleared { // the previous visit is still on record, and would be blamed if this handler crashed
		c.env.halted = true
	}
	if c.env.halted { // the handler must not run until the checkpoint is written, or a crash would leave no trace
		a.held, a.origin = true, c.out.origin
	}
	return nil, a.held
}

// watches reports whether the attempts of v's transaction may be recorded. Its runs must then not be parked. A parked run
// hides the later visits, so each crash would be blamed on another visit, and the attempts would never add up.
func (c *crashTracker) watches(v *rkcyv1.Visit) bool {
	id := txn.ID(v.GetTxn().GetId())
	return c.recording || slices.ContainsFunc(c.env.sorted, func(p *partition) bool {
		return slices.ContainsFunc(p.crashHistory.list, func(s poisonCandidate) bool { return s.txn == id })
	})
}

// continueAttempt is like beginAttempt for a parked run. It returns false if that would have to halt the engine.
func (c *crashTracker) continueAttempt(p *partition, v *rkcyv1.Visit) bool {
	if c.recording || c.cleared {
		return false
	}
	c.beginUnrecorded(p, v)
	return true
}

// isIdle reports whether an attempt in p can begin without being recorded, and without halting the engine.
func (c *crashTracker) isIdle(p *partition) bool {
	return !c.recording && !c.cleared && !c.attempt.held && len(p.crashHistory.list) == 0
}

// beginUnrecorded is beginAttempt for a partition that isIdle. It needs no endAttempt.
func (c *crashTracker) beginUnrecorded(p *partition, v *rkcyv1.Visit) {
	c.attempt.part, c.attempt.visit, c.attempt.recorded = p, v, false
}

// isPlainRead reports whether a unit runs no handler, so that its attempt need not be recorded.
func isPlainRead(unit *rkcyv1.Step) bool {
	return unit.GetFunction() == "" && unit.GetCommand() == txn.CommandRead
}

// endAttempt records that the process has survived the current attempt. If the attempt did not finish its
// unit, the earlier attempts still count: it may have stopped at a cache miss or a lock, before the code
// that crashed them.
func (c *crashTracker) endAttempt(finished bool) {
	a := c.attempt
	if !a.recorded {
		return
	}
	if s := a.part.crashHistory.find(a.visit); !finished && s != nil && s.attempts > 1 {
		s.attempts-- // take back only this attempt
		c.save(a.part)
	} else {
		c.clear(a.part, a.visit)
	}
}

// abandonAttempt is called when the running handler times out. It counts the attempt as unfinished,
// unless the attempt was already recorded when it began.
func (c *crashTracker) abandonAttempt() {
	if a := c.attempt; !a.recorded {
		c.addAttempt(a.part, a.visit, false)
	}
}

// excuseCalls lowers the attempt counts of the candidates that are external calls to 1. It is called when a visit that is
// not an external call turns out to be a candidate. That visit explains the last crash, so the crash should not
// count against the calls that were running at the same time.
func (c *crashTracker) excuseCalls() {
	for _, p := range c.env.sorted {
		changed := false
		for t := range p.timers.All() {
			if t.Call == nil {
				continue
			}
			if s := p.crashHistory.find(t.Visit); s != nil && s.attempts > 1 {
				s.attempts, changed = 1, true
			}
		}
		if changed {
			c.save(p)
		}
	}
}

// discard clears the suspicion from external calls in progress. It is called when a worker discards
// the engine without having crashed.
func (c *crashTracker) discard() {
	for _, p := range c.env.sorted {
		if p.crashHistory.dropCalls() {
			c.save(p)
		}
	}
}

// beginCall is called before an external call. If the call has been attempted too often without
// returning, beginCall returns the record of those attempts, and the caller must dead-letter the
// visit. If wait is true, the call must not start yet; call beginCall again after
// candidateCallPauseMs.
func (c *crashTracker) beginCall(p *partition, v *rkcyv1.Visit) (exhausted *poisonCandidate, wait bool) {
	if !c.recording { // without a series of crashes, calls are neither recorded nor limited
		return nil, false
	}
	s := p.crashHistory.find(v)
	calls, repeating := c.recordedCalls()
	switch {
	case s != nil && s.attempts >= maxCallAttempts: // even running alone, it has not returned
		return c.quarantine(s), false
	case s != nil && calls > 0, // it is a poison candidate, so it must run alone for a crash to prove anything
		repeating,                                // such a call is running alone
		calls >= maxCandidates/2,                 // more would push entries out of the list
		s == nil && c.env.nowMs < c.pauseCallsMs: // such a call is waiting to run alone
		if s != nil { // a call that may cause crashes must run alone, so pause new calls to keep them from starving it
			c.pauseCallsMs = c.env.nowMs + 2*candidateCallPauseMs
		}
		return nil, true
	}
	c.addAttempt(p, v, true)
	return nil, false
}

// recordedCalls returns the number of external calls in progress whose attempt was recorded in a checkpoint,
// and whether any of them repeats an earlier attempt that never returned.
func (c *crashTracker) recordedCalls() (n int, repeating bool) {
	for _, p := range c.env.sorted {
		for _, s := range p.crashHistory.list {
			if s.calling {
				n, repeating = n+1, repeating || s.attempts > 1
			}
		}
	}
	return n, repeating
}

// review drops old candidates, decides whether the owner is stable, and resets the crash count some time after that.
func (c *crashTracker) review(p *partition) {
	l, nowMs := &p.crashHistory, c.env.nowMs
	// A visit that has not run again for so long has ended in another way, for example at its deadline.
	l.list = slices.DeleteFunc(l.list, func(s poisonCandidate) bool { return !s.calling && nowMs-s.lastMs > candidateLifeMs })
	switch {
	case l.crashes == 0: // there is nothing to forget
	case l.stable:
		if nowMs >= l.stableMs+forgetAfterMs {
			l.crashes, p.touched = 0, true // touched, so that a checkpoint stores the reset even in an idle partition
		}
	case p.hasBacklog() || l.stableMs == 0:
		// The fatal input may still be ahead, so the time that the owner must survive starts only after the backlog.
		l.caughtUpMs, l.stableMs = nowMs, nowMs+stableAfterMs
	case nowMs < l.stableMs: // it has yet to survive for that time
	case hasInheritedCalls(p), nowMs < l.caughtUpMs+inheritedLoadsMs && hasInheritedLoads(p):
		// Work that may have killed the last owner has not reached its code yet, so surviving until now proves nothing.
		l.stableMs = nowMs + stableAfterMs
	default:
		l.stable = true
	}
}

// hasInheritedLoads reports whether a visit that may have killed the previous owner is waiting for the database.
func hasInheritedLoads(p *partition) bool {
	for w := range p.loads.waiters {
		// A later transaction cannot have reached the previous owner.
		if w.visit.GetTxn().GetSubmitTimeMs() <= p.crashHistory.caughtUpMs {
			return true
		}
	}
	return p.loads.timers > 0 // a due timer may be of any age
}

// hasInheritedCalls reports whether an external call that may have killed the previous owner has yet to return.
func hasInheritedCalls(p *partition) bool {
	for t := range p.timers.All() {
		// A call that is neither running nor listed waits for a retry, which can be far off, and has not crashed anything.
		if t.Inherited && !t.Returned && (t.Calling || p.crashHistory.find(t.Visit) != nil) {
			return true
		}
	}
	return false
}
