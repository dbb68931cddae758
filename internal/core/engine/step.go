package engine

import (
	"cmp"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/origin"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Input holds the events since the last Step. Only Now is required. Input for a partition that the
// engine does not own is ignored.
type Input struct {
	// Now returns the time. Step calls it once.
	Now func() time.Time
	// Records are records of process partitions, each partition's in order. Aggregated records must
	// be split, and all their inner records passed together.
	Records []logrecord.Record
	// Submissions are records that bypassed the log.
	Submissions []*Submission
	// CallResults are the results of external calls.
	CallResults []*driver.CallResult

	// Applied maps each process partition to the sequence number of the last change that the
	// database has applied.
	Applied map[logrecord.TopicPartition]uint64
	// Offers are rows that direct reads have loaded.
	Offers []Offer
	// Loads are queries that Engine.Loads has returned, and that have been run.
	Loads []*Load
	// KeyScans are scans that Engine.NextKeyScan has returned, and that have ended.
	KeyScans []*KeyScan
	// TableVersions, if not nil, replaces the previous map. It has an entry for each Concern into whose table no other program
	// can insert. The value is not empty, and changes whenever rows may have been inserted nevertheless. Only these
	// Concerns get filters of their existing keys.
	TableVersions map[string]string
	// CallTotals, if not nil, replaces the previous map. It summarizes the database's scheduled calls by Concern.
	CallTotals map[string]txnstate.CallTotals

	// CutLog is the worker's knowledge of the cut topic. If it is not nil, the batch being built may end with
	// a cut report, which announces the cut numbers that the worker has closed. The caller limits the rate of
	// these reports by leaving the field nil.
	CutLog *CutLog

	// Config is passed on to each call; see modelapi.Call. Pass it with every Step.
	Config any
	// Fenced holds the ids of the edges that were excluded from the platform, because they may have missed a change;
	// see docs/design/releases.md#the-platform-topic. The engine rejects their new transactions. Pass it with every Step.
	Fenced map[uint64]bool
	// LogRouting turns off the shortcuts around the process topics: the engine declines submissions, and sends a
	// transaction's messages even to its own partitions, until that transaction has to wait for a lock; see
	// docs/design/messages.md#routing-through-the-log. Pass it with every Step. It may change at any time.
	LogRouting bool
}

// Offer is a row that a direct read has loaded after a miss. The engine caches it unless it may be
// out of date.
type Offer struct {
	View     *cache.View
	Key      string
	Instance *rkcyv1.Instance
	// Version is the cache.Result.Version of the lookup that missed.
	Version uint64
}

// Step processes input and adds its effects to the batch being built. If the batch fills up, the
// engine keeps the remaining records for the next one; see Pending. Step returns the submissions
// that it has declined. Check Halted afterwards.
func (e *Engine) Step(in Input) (declined []*Submission) {
	var now time.Time
	e.guard(func() {
		e.env.assertResumed()
		now = in.Now()
		e.env.nowMs, e.env.logRouting = now.UnixMilli(), in.LogRouting
		e.syncDatabase(&in)
	})
	if e.violation != nil { // Discard knows only the submissions that were queued
		return in.Submissions
	}
	d := e.dispatcher
	e.guard(func() {
		d.fenced = in.Fenced
		e.out.reports.log = cmp.Or(in.CutLog, e.out.reports.log) // the permission to report lasts until the batch ends
		queued := len(d.queue)
		d.enqueue(in.Records, in.Submissions)
		added := len(d.queue) - queued
		e.prefetch(d.queue[queued:])
		// Work that is left from earlier batches goes first, or the new input would overtake it.
		e.begin(now, in.Config)
		for _, r := range in.CallResults {
			e.executor.finishCall(r)
		}
		d.processQueue()
		// The messages that were processed have requested their own lookups.
		for _, m := range d.queue[max(len(d.queue)-added, 0):] {
			e.loader.prefetchKey(m)
		}
	})
	return d.takeDeclined()
}

// syncDatabase applies the part of the input that describes the database.
func (e *Engine) syncDatabase(in *Input) {
	for tp, applied := range in.Applied {
		e.advance(tp, applied)
	}
	e.keys.evict() // before the loads below, because it discards the results of lookups
	if in.TableVersions != nil {
		e.loader.filters.update(in.TableVersions)
	}
	if in.CallTotals != nil {
		e.env.callTotals = in.CallTotals
	}
	for _, load := range in.Loads {
		e.endLoad(load)
	}
	for _, o := range in.Offers {
		e.loader.offer(e.env.partitionWith(o.View), o, (*cache.Table).Load)
	}
	for _, s := range in.KeyScans {
		e.endKeyScan(s)
	}
}

// advance records that the database has the changes of a partition up to a sequence number.
func (e *Engine) advance(tp logrecord.TopicPartition, applied uint64) {
	if p := e.env.partitions[tp]; p != nil {
		p.instances.Advance(applied)
	}
}

// prefetch requests the rows that new messages are expected to need.
func (e *Engine) prefetch(messages []*message) {
	for _, m := range messages {
		e.loader.prefetch(m)
	}
}

// begin sets the time, and resumes the work that has waited for a load or for room in a batch.
func (e *Engine) begin(now time.Time, config any) {
	e.env.nowMs, e.env.configSet, e.out.origin = now.UnixMilli(), config, origin.Origin{}
	e.catchUp()
	if e.tickOwed && e.out.canStart() { // the last batch was too full for its timers; see tick
		e.tickOwed = false
		e.tick()
	}
}

func (e *Engine) catchUp() {
	e.executor.drain()
	e.dispatcher.resumeDeferred()
	for x := e.executor; len(x.results) > 0 && e.out.canStart(); {
		x.finishCall(shift(&x.results))
	}
}

// Resume continues the Step or Tick in which the engine has halted. It returns the submissions that it has declined.
// The engine may halt again.
func (e *Engine) Resume() (declined []*Submission) {
	e.guard(e.resume)
	return e.dispatcher.takeDeclined()
}

func (e *Engine) resume() {
	e.env.halted = false
	e.crashes.cleared = false
	// No visit is held if the engine has halted only to record that a handler has returned.
	if a := e.crashes.attempt; a.held {
		e.out.origin = a.origin
		e.executor.visit(a.part, a.visit)
	}
	e.catchUp()
	if e.dispatcher.interrupted {
		e.dispatcher.processQueue()
	}
	if e.ticking && !e.env.halted { // if it has halted again, the next Resume finishes the Tick
		e.tick()
	}
}

// assertResumed asserts that the engine is not halted. A held visit is in no record, so a crash would lose it.
func (env *environment) assertResumed() {
	if env.halted {
		invariant.Fail(env.sorted[0].tp, "the engine has halted, and was not resumed")
	}
}

// Tick fires the timers and deadlines that were due at the last Step, and loads and evicts scheduled calls. It leaves
// timers for the next Tick if they take long. It can run handlers. Check Halted afterwards.
func (e *Engine) Tick() { e.guard(e.tick) }

func (e *Engine) tick() {
	x := e.executor
	e.env.assertResumed()
	e.crashes.updateRecording()
	e.out.origin = origin.Origin{}
	// If the input fills every batch, no timer would fire, and no call would be evicted. The next batch therefore begins with
	// a Tick, unless this one has, so that timers cannot starve the input either.
	if e.out.isFull() && e.earlyTick != e.out.number {
		e.earlyTick, e.tickOwed = e.out.number+1, true
	}
	x.syncCalls()
	x.fireTimers(e.env.sorted...)
	e.ticking = e.env.halted
	if e.ticking { // a timer's visit has halted the engine, so Resume repeats the Tick
		return
	}
	for _, p := range e.env.sorted {
		e.crashes.review(p)
		e.out.expireCancels(p)
		x.expireWaiters(p)
		p.locks.ExpireTurns(e.env.nowMs, func(s *locktable.Entry) { x.scheduleWake(p, s) })
		x.loads.expire(p, x.rejectOverdue)
		// Without a starting point, or with one in the future after the clock was set back, the next snapshot would
		// come late or never.
		if last := &p.checkpoints.snapshotMs; *last == 0 || *last > e.env.nowMs {
			*last = e.env.nowMs
		}
	}
	x.drain()
}

// Ready ends the batch being built and returns it. The caller appends it to the journal, unless it
// is empty, and then calls Committed. The next batch can be built during the append.
//
// With checkpoint set, the batch also has the records that bring the state topics up to date.
//
// The error is an *invariant.Violation, from this or any earlier call. The caller must then Discard the
// engine. The work done since the last batch that Ready returned has had no effect outside the engine.
func (e *Engine) Ready(checkpoint bool) (b *Batch, err error) {
	e.guard(func() { b = e.finish(checkpoint) })
	if e.violation != nil {
		return nil, e.violation
	}
	b.Inputs, b.Submissions = e.dispatcher.endBatch()
	return b, nil
}

// flight is a batch that is finished, but not known to be in the journal.
type flight struct {
	number uint64
	// partitions lists the partitions that the batch has changed.
	partitions []*partition
	calls      []*driver.Call
}

func (e *Engine) finish(checkpoint bool) *Batch {
	env := e.env
	e.env.assertResumed()
	if local := e.executor.local; len(local) > 0 { // a local visit is in no record, so a crash would lose it
		invariant.Fail(local[0].part.tp, "the batch ends before a visit of transaction %s has run", txn.ID(local[0].visit.GetTxn().GetId()))
	}
	// This emits the open blocks of outcome records, so it precedes the report, which must count them.
	for _, p := range env.sorted {
		e.keys.flush(p)
	}
	b := &Batch{Checkpoint: checkpoint && len(env.sorted) > 0, Report: e.out.report()}
	f := flight{number: e.out.number, calls: e.out.effects.calls}
	if checkpoint { // a snapshot can be written only with a checkpoint
		if p := e.env.overdueSnapshot(); p != nil {
			p.state.RequestSnapshot()
		}
	}
	for _, p := range env.sorted {
		// Commit a batch with a snapshot even if the partition is unchanged. A successful commit
		// proves that this writer was not yet sealed when its last checkpoint was acknowledged.
		// Truncating the state partition up to that checkpoint therefore cannot delete a later
		// owner's records.
		snapshot := checkpoint && p.state.NeedsSnapshot(env.cfg.StateRecords)
		if p.isTouched() || snapshot {
			if f.partitions == nil { // most small batches then need no second allocation
				const few = 4
				f.partitions, b.parts, b.state = make([]*partition, 0, few), make([]position, 0, few), make([]logrecord.Record, 0, few)
			}
			p.flush(b, f.number)
			f.partitions = append(f.partitions, p)
		}
		if checkpoint {
			p.saveState(b, f.number, env.cfg.StateRecords, env.nowMs)
		}
	}
	b.Effects = e.out.finish()
	// Even a response that has changed nothing needs an append. Without it, a former owner would answer from stale memory.
	b.needsAppend = len(f.partitions) > 0 || len(b.Replies) > 0
	e.loader.endBatch()
	e.flights = append(e.flights, f)
	return b
}

// Committed tells the engine that the oldest batch in flight has been appended to the journal. Its
// changes become visible to direct reads. Committed returns the external calls that the caller must
// start.
func (e *Engine) Committed() (calls []*driver.Call) {
	e.guard(func() { calls = e.commit() })
	return calls
}

func (e *Engine) commit() (calls []*driver.Call) {
	f := shift(&e.flights)
	for _, p := range f.partitions {
		p.instances.Commit(f.number)
		p.crashHistory.dropDeadLettered(f.number)
	}
	e.env.cache.Evict()
	for _, c := range f.calls {
		if e.env.partitionOf(c) != nil { // if the partition was revoked, its next owner makes the call
			calls = append(calls, c)
		}
	}
	return calls
}

// Delivered tells the engine that the brokers have acknowledged all records of b and of earlier
// batches. The last argument maps each storage partition to the offset of its last record, and j is
// the position of the journal after b. Delivered returns the checkpoints to write, by process
// partition.
func (e *Engine) Delivered(
	b *Batch, last map[logrecord.TopicPartition]int64, j JournalPosition,
) (checkpoints map[logrecord.TopicPartition]Checkpoint) {
	e.guard(func() {
		e.env.recordStorageEnds(last)
		checkpoints = e.checkpoints(b, j)
	})
	return checkpoints
}

// shift removes and returns the first element of a queue. An empty queue keeps its last element for reuse.
func shift[T any](queue *[]T) (first T) {
	q := *queue
	first, q[0] = q[0], first
	if len(q) == 1 {
		*queue = q[:0]
	} else {
		*queue = q[1:]
	}
	return first
}
