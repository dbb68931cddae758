package engine

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Cut numbers divide the transactions of a platform into numbered groups, so that a database can
// apply whole groups and is always consistent. Each transaction is decided in one cut number, which
// is never earlier than that of any transaction whose effects it has read or overwritten. Workers
// guarantee this as a Lamport clock would: every message carries the highest cut number that its
// sender has seen. The numbers are offsets of the cut topic, in which the workers report the cut
// numbers that they have closed. See docs/design/storage.md#cuts.

// CutLog is a worker's knowledge of the cut topic.
type CutLog struct {
	// Next is the offset after the last report that the worker has read or written.
	Next int64
	// Closed is the offset after the last such report that closed a cut number or changed the owner of a
	// partition (see rkcyv1.CutReport.Closes).
	Closed int64
	// Wanted is the highest cut number that those reports ask all workers to reach. A worker asks for a cut
	// number when it has changes in earlier ones, which no database can apply until all workers have closed
	// them.
	Wanted uint64
}

// Add updates l with the report at the given offset.
func (l *CutLog) Add(offset int64, r *rkcyv1.CutReport) {
	l.Next, l.Wanted = max(l.Next, offset+1), max(l.Wanted, r.GetWanted())
	if r.GetCutNumber() == 0 { // a takeover: the previous owners may have had changes in any cut number
		l.Wanted = max(l.Wanted, uint64(offset+1))
	}
	if r.GetCloses() {
		l.Closed = max(l.Closed, offset+1)
	}
}

// cutReports tracks the reports of an engine.
type cutReports struct {
	// log is the worker's knowledge of the cut topic, from Input.CutLog. Setting it permits the batch
	// being built to end with a cut report. It is reset to nil when that batch is finished.
	log *CutLog
	// wanted is the cut number after the one in which the engine last emitted a change.
	wanted uint64
	// last is the last report, or nil.
	last *rkcyv1.CutReport
}

// partitionReports tracks the reports of one partition.
type partitionReports struct {
	// first is the checkpoint that began the current ownership epoch.
	first Checkpoint
	// last is the partition's last report in that epoch, or nil.
	last *rkcyv1.PartitionReport
	// sentBarrier is the cut topic offset carried by the last barrier that was sent to the partition; see
	// sendBarrier. barrier is the offset carried by the last barrier that the partition has processed.
	sentBarrier, barrier int64
	// awaitedSince has an entry for each attempt that the partition was awaiting when its last barrier was sent. The
	// value is the offset carried by the first barrier sent during that wait. The offset is 0 for an attempt that may
	// date from an earlier ownership epoch.
	awaitedSince map[attemptID]int64
	// revision is the engine's index revision. earlier lists the attempts that had locks when the partition began to use
	// it. settled is the last revision for which that list has become empty.
	revision, settled uint64
	earlier           []attemptID
}

// maxUnresolved limits the number of attempts that a report lists, so that it fits in a record. The
// partitions of a worker have equal shares.
const maxUnresolved = 16384

// cutNumber returns the cut number that the sender of a message had reached, or 0 if the message
// conveys no effect of a transaction.
func (m *message) cutNumber() uint64 {
	return max(m.visit.GetCutNumber(), m.marker.GetCutNumber(), m.other.GetOutcome().GetResponse().GetCutNumber())
}

// observeCutNumber advances the engine's cut number.
func (o *output) observeCutNumber(n uint64) { o.cutNumber = max(o.cutNumber, n) }

// beginAfter moves the engine to a cut number beyond the takeover report at the given offset. No
// previous owner has committed anything in such a cut number, so cut numbers need not be persisted.
func (o *output) beginAfter(offset int64) {
	o.observeCutNumber(uint64(offset + 1))
}

// report closes the current cut number if any worker has changes in it, and returns a report unless
// nothing has changed since the last one. It must be called after the last change of a batch.
func (o *output) report() *rkcyv1.CutReport {
	s := &o.reports
	log := s.log
	s.log = nil
	if log == nil { // the worker limits the rate of reports
		return nil
	}
	wanted := max(s.wanted, log.Wanted)
	// Some worker has changes that no database can apply until this engine has left their cut number. It moves as far
	// as it may, to the end of the cut topic.
	if wanted > o.cutNumber {
		o.observeCutNumber(uint64(log.Next))
	}
	// The engine may not have reached the wanted cut number yet, because a cut number cannot exceed the end
	// offset of the cut topic. Report anyway: each report raises that offset, which lets the engine advance
	// further next time.
	due := wanted > s.last.GetCutNumber()
	var reported []*partition
	for _, p := range o.env.sorted {
		if p.concern.Retired == nil { // the repartitioning has written the last report of a retired one
			o.sendBarrier(p, log.Closed)
			p.settleRevision()
			reported, due = append(reported, p), due || p.needsReport()
		}
	}
	if !due || len(reported) == 0 { // an idle platform writes no reports
		return nil
	}
	r := &rkcyv1.CutReport{CutNumber: o.cutNumber, Wanted: s.wanted, Closes: o.cutNumber > s.last.GetCutNumber(), TimeMs: o.env.nowMs}
	for _, p := range reported {
		p.reports.last = p.report(maxUnresolved / len(reported))
		r.Partitions = append(r.Partitions, p.reports.last)
	}
	s.last = r
	return r
}

// sendBarrier sends a barrier message to p through its process topic, if p is locked (see isLocked). The
// barrier carries offset, a position in the cut topic. Workers write a report only after their markers are
// in the log or applied, so when the barrier arrives, p has received every marker that the reports before offset cover.
func (o *output) sendBarrier(p *partition, offset int64) {
	// Without locks, no marker can add a change to a closed cut number. And a second barrier with the same offset would
	// prove nothing new.
	if !p.isLocked() || offset <= p.reports.sentBarrier {
		return
	}
	p.reports.sentBarrier, p.touched = offset, true
	since := map[attemptID]int64{} // a new map, so that the attempts that have ended are forgotten
	for a := range p.awaited() {
		if first, ok := p.awaitedSince(a); ok {
			since[a] = first
		} else {
			since[a] = offset
		}
	}
	p.reports.awaitedSince = since
	o.send(p.tp.Topic, p.tp.Partition, nil,
		&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Barrier{Barrier: &rkcyv1.Barrier{Offset: offset}}})
}

// isLocked reports whether the partition holds locks, and so waits for markers, or waits for the outcome of a
// transaction whose idempotency key it coordinates (see idempotency.IsAwaited). When such a marker or outcome
// arrives, it can add a change to a cut number that the worker has already closed.
func (p *partition) isLocked() bool { return p.locks.Holders() > 0 || p.keys.running.Awaited() > 0 }

// needsReport reports whether the partition has made progress that its last report does not show.
func (p *partition) needsReport() bool {
	last := p.reports.last
	if last == nil || p.changes > last.GetChanges() { // databases apply only the changes that a report has counted
		return true
	}
	// A partition that was reported as locked holds the databases back until it reports a barrier, or that it has no locks.
	resolvedFurther := last.GetLocked() && (!p.isLocked() || p.reports.barrier > last.GetBarrier())
	if resolvedFurther {
		return true
	}
	if last.GetIndexRevision() < p.reports.settled { // an index waits for this before it enters its next phase
		return true
	}
	// A storage worker may be holding back a torn cut until one of the listed attempts has ended.
	listed := len(last.GetUnresolved().GetAttempts())
	return listed > 0 && len(p.unresolved()) < listed
}

// report returns the current state of the partition. If more than limit attempts are unresolved, it omits them and the
// barrier, which keeps the databases from advancing.
func (p *partition) report(limit int) *rkcyv1.PartitionReport {
	r := partitionReport(p.concern, p.tp.Partition, p.reports.first)
	r.IndexRevision = p.reports.settled
	r.Changes, r.Locked = p.changes, p.isLocked()
	if !r.GetLocked() { // it awaits nothing, so there is nothing to list
		r.Barrier = p.reports.barrier
		return r
	}
	attempts := p.unresolved()
	if p.reports.last == nil { // later reports must keep listing these attempts
		p.reports.awaitedSince = map[attemptID]int64{}
		for _, a := range attempts {
			p.reports.awaitedSince[a] = 0
		}
	}
	// A barrier with an incomplete list could let a database apply a torn cut.
	if len(attempts) <= limit {
		r.Barrier, r.Unresolved = p.reports.barrier, &rkcyv1.Unresolved{}
		for _, a := range attempts {
			r.Unresolved.Attempts = append(r.Unresolved.Attempts, &rkcyv1.Attempt{TxnId: a.id[:], Number: a.number})
		}
	}
	return r
}

// awaited yields the attempts whose commit would add a change to the partition: those with a write intent, and
// attempt 0 of each isolated transaction with an awaited idempotency record. It can yield an attempt repeatedly.
func (p *partition) awaited() iter.Seq[attemptID] {
	return func(yield func(attemptID) bool) {
		for l := range p.locks.Locks() {
			if l.Change != nil && !yield(attemptID{l.Age.ID, l.Age.Attempt}) { // a lock without a change cannot tear a cut
				return
			}
		}
		for rec := range p.keys.running.AllAwaited() {
			var a attemptID
			copy(a.id[:], rec.GetTxnId())
			if !yield(a) {
				return
			}
		}
	}
}

// awaitedSince returns the offset carried by the first barrier that was sent while the partition awaited an
// attempt. ok is false if no barrier has been sent since it began to wait.
func (p *partition) awaitedSince(a attemptID) (offset int64, ok bool) {
	if p.reports.last == nil { // the barriers of earlier owners may have passed the attempt
		return 0, true
	}
	offset, ok = p.reports.awaitedSince[a]
	return offset, ok
}

// beginRevision notes that the partition's calls use the given phases from now on. Its locks may be older, also if
// they were taken by an earlier owner.
func (p *partition) beginRevision(x *modelapi.Indexes) {
	if x == nil || x.Revision <= p.reports.revision {
		return
	}
	p.reports.revision, p.reports.earlier = x.Revision, nil
	for l := range p.locks.Locks() {
		p.reports.earlier = append(p.reports.earlier, attemptID{l.Age.ID, l.Age.Attempt})
	}
	p.settleRevision()
}

// settleRevision advances p.reports.settled if no lock predates the current index revision.
func (p *partition) settleRevision() {
	r := &p.reports
	r.earlier = slices.DeleteFunc(r.earlier, func(a attemptID) bool {
		return !slices.ContainsFunc(p.locks.Of(a.id), func(l *locktable.Lock) bool { return l.Age.Attempt == a.number })
	})
	if len(r.earlier) == 0 {
		r.settled, r.earlier = r.revision, nil
	}
}

// unresolved returns the awaited attempts that a barrier has passed, in order. The partition
// cannot tell whether they are undecided or the log has lost their markers, so it leaves that to the
// storage workers; see consistentcut.Collector.Tear.
func (p *partition) unresolved() (attempts []attemptID) {
	for a := range p.awaited() {
		// A barrier that was sent before the wait began, or has yet to arrive, says nothing about this marker.
		if since, ok := p.awaitedSince(a); ok && since <= p.reports.barrier {
			attempts = append(attempts, a)
		}
	}
	slices.SortFunc(attempts, func(a, b attemptID) int {
		return cmp.Or(bytes.Compare(a.id[:], b.id[:]), cmp.Compare(a.number, b.number))
	})
	return slices.Compact(attempts)
}

// partitionReport returns the report of a partition at the beginning of an ownership epoch.
func partitionReport(c *Concern, partition int32, first Checkpoint) *rkcyv1.PartitionReport {
	return &rkcyv1.PartitionReport{
		Concern: c.Name(), Generation: c.Generation, Partition: partition, Count: c.Partitions,
		Epoch: first.Epoch, Writer: first.Writer, Start: first.Changes, Changes: first.Changes,
	}
}

// TakeoverReport returns the report that must be in the cut topic before winning claims are passed to
// Engine.Adopt, or nil if none is needed. If a claim's first checkpoint names no journal writer, its partition
// is reported as released (without an owner), and the claim must not be adopted. After writing the report, the
// caller sets the ReportOffset of each claim.
func TakeoverReport(claims []*EpochClaim) *rkcyv1.CutReport {
	r := &rkcyv1.CutReport{Closes: true}
	for _, claim := range claims {
		if p := claim.restorer.p; p.concern.Retired == nil { // a retired partition has no changes, so no database waits for it
			own := partitionReport(p.concern, p.tp.Partition, claim.First)
			own.Locked, own.Released = p.hasSavedLocks(), claim.First.Writer == 0
			r.Partitions = append(r.Partitions, own)
		}
	}
	if len(r.GetPartitions()) == 0 {
		return nil
	}
	return r
}

// hasSavedLocks reports whether the partition's state records include a lock, or an idempotency record whose
// outcome is awaited (see idempotency.IsAwaited). Unlike the isLocked method, it works while the partition is
// being restored.
func (p *partition) hasSavedLocks() bool {
	for _, key := range p.state.Keys() {
		if r := p.state.Get(key); r.GetLock() != nil || idempotency.IsAwaited(r.GetIdempotencyRecord()) {
			return true
		}
	}
	return false
}

// ReleaseReport returns the report for partitions that are being released, or nil if none is needed.
// It has the same preconditions as FinalCheckpoints.
func (e *Engine) ReleaseReport(tps []logrecord.TopicPartition) *rkcyv1.CutReport {
	r := &rkcyv1.CutReport{CutNumber: e.out.cutNumber, Wanted: e.out.reports.wanted, Closes: true, TimeMs: e.env.nowMs}
	for _, tp := range tps {
		// After a violation the state may be wrong. The databases then wait for the next owner's report.
		if p := e.env.partitions[tp]; p != nil && p.concern.Retired == nil && e.violation == nil {
			own := p.report(maxUnresolved / len(tps))
			own.Released = true
			r.Partitions = append(r.Partitions, own)
		}
	}
	if len(r.GetPartitions()) == 0 {
		return nil
	}
	return r
}

// replyPosition responds to a position request with the sequence number of the partition's last change, and
// with the cached values of the requested instances as of that change. An instance that is not cached, or that
// exceeds the size limit for instances, is marked as missing.
func (o *output) replyPosition(p *partition, r *rkcyv1.PositionRequest) {
	response := &rkcyv1.Response{TxnId: r.GetId(), Partition: p.self, Changes: p.awaitedChanges(), EndedMs: o.env.nowMs}
	size := 0
	for _, key := range r.GetKeys() {
		cached := p.instances.Peek(key)
		if len(cached.GetValue()) > o.env.cfg.limits.instance() { // loaded from a row, and may not fit in any record
			cached = nil
		}
		size += len(cached.GetValue()) + 2*fieldOverhead
		// The response must fit in a record. It covers at least one key, so that the caller makes progress.
		if size > o.env.cfg.limits.instance() && len(response.Cached) > 0 {
			break
		}
		response.Cached = append(response.Cached, &rkcyv1.CachedInstance{
			Value: cached.GetValue(), Version: cached.GetVersion(), Missing: cached == nil,
		})
	}
	o.reply(r.GetReplyTo(), response, nil)
	if r.GetReplyTo().GetAsksAgain() {
		o.keepOutOfJournal()
	}
}
