// Package consistentcut selects the changes that take a database from one consistent state to the next.
//
// Every transaction is decided in one cut number, and never depends on a transaction of a later
// one. The changes of all cut numbers before some cut number therefore form a consistent cut. A
// [Frontier] follows the workers' reports to determine the latest such cut that is complete. A
// [Collector] then picks its changes from the storage partitions, which are not sorted by cut
// number. docs/design/storage.md#cuts describes the protocol.
//
// Like the engine, the package does no I/O and has no clock. Its types are not safe for concurrent
// use.
package consistentcut

import (
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ErrDiverged is wrapped by errors that prove that the brokers have lost acknowledged records.
var ErrDiverged = errors.New("the log has lost acknowledged records")

// maxClosed limits the length of rkcyv1.Frontier.Closed, the history of closed cut numbers that closedBefore
// searches.
const maxClosed = 64

// Frontier computes the latest complete cut from the workers' reports in the cut topic.
//
// It tracks two cut numbers per partition. The partition has closed the cut numbers in which it decides no more
// transactions. It has resolved the cut numbers for which it has also applied all markers and reported all changes.
// The cut consists of the cut numbers that every partition has resolved.
type Frontier struct {
	state *rkcyv1.Frontier
	index map[storageapi.Partition]*rkcyv1.FrontierPartition
}

// Decode returns the Frontier that Encode has serialized. An empty input yields the Frontier of an
// empty topic.
func Decode(raw []byte) (*Frontier, error) {
	f := &Frontier{state: &rkcyv1.Frontier{}, index: map[storageapi.Partition]*rkcyv1.FrontierPartition{}}
	if err := proto.Unmarshal(raw, f.state); err != nil {
		return nil, fmt.Errorf("decode the frontier: %w", err)
	}
	for _, p := range f.state.GetPartitions() {
		f.index[PartitionOf(p.GetReport())] = p
	}
	return f, nil
}

// Encode serializes the Frontier.
func (f *Frontier) Encode() ([]byte, error) { return proto.Marshal(f.state) }

// Next returns the offset of the next report.
func (f *Frontier) Next() int64 { return f.state.GetNext() }

// CutNumber returns the cut number before which all changes have been reported.
func (f *Frontier) CutNumber() uint64 { return f.state.GetCutNumber() }

// TimeMs returns the time of the report that last advanced CutNumber, in Unix ms.
func (f *Frontier) TimeMs() int64 { return f.state.GetTimeMs() }

// Follows reports whether value is the last record that was passed to Add.
func (f *Frontier) Follows(value []byte) bool { return checksum(value) == f.state.GetChecksum() }

func checksum(value []byte) uint32 { return crc32.Checksum(value, crc32.MakeTable(crc32.Castagnoli)) }

// Changes yields the sequence number of the last reported change of each partition.
func (f *Frontier) Changes() iter.Seq2[storageapi.Partition, uint64] {
	return func(yield func(storageapi.Partition, uint64) bool) {
		for _, p := range f.state.GetPartitions() {
			if !yield(PartitionOf(p.GetReport()), p.GetReport().GetChanges()) {
				return
			}
		}
	}
}

// IndexRevision returns the highest index revision that a partition has reported.
func (f *Frontier) IndexRevision() (revision uint64) {
	for _, p := range f.state.GetPartitions() {
		revision = max(revision, p.GetReport().GetIndexRevision())
	}
	return revision
}

// Uses reports whether the partitions of the given Concerns use no index revision before the given one after their
// reported changes. Idle and unknown partitions count, so the Frontier must have the takeover report of every owner that
// may not know that revision.
func (f *Frontier) Uses(revision uint64, concerns ...string) bool {
	for p := range f.current() {
		r := p.GetReport()
		if slices.Contains(concerns, r.GetConcern()) && r.GetIndexRevision() < revision && !f.Idle(PartitionOf(r)) {
			return false
		}
	}
	return true
}

// Idle reports whether a partition has no changes beyond the reported ones, and can have none before
// another report: it has been retired, or released without locks.
func (f *Frontier) Idle(p storageapi.Partition) bool {
	own := f.index[p]
	return own.GetRetired() || own.GetReport().GetReleased() && !own.GetReport().GetLocked()
}

// Laggard returns the last report of a partition that keeps CutNumber from advancing, or nil if no
// partition has been reported. It prefers a partition that has not closed its cut numbers to one
// that only waits for markers, because the latter is usually waiting for the former.
func (f *Frontier) Laggard() *rkcyv1.PartitionReport {
	var worst *rkcyv1.FrontierPartition
	for p := range f.current() {
		if p.GetResolved() <= f.CutNumber() && (worst == nil || p.GetClosed() < worst.GetClosed()) {
			worst = p
		}
	}
	return worst.GetReport()
}

// Unresolved returns the attempts for which a partition awaits a marker or an outcome although a
// barrier has passed them. It maps each attempt to one such partition.
func (f *Frontier) Unresolved() map[Attempt]storageapi.Partition {
	all := map[Attempt]storageapi.Partition{}
	for p := range f.current() {
		for _, a := range p.GetReport().GetUnresolved().GetAttempts() {
			all[Attempt{idOf(a.GetTxnId()), a.GetNumber()}] = PartitionOf(p.GetReport())
		}
	}
	return all
}

// Add applies the record at offset Next. A record that is not a report only takes up its offset.
// The error wraps ErrDiverged; the Frontier must not be used after it.
func (f *Frontier) Add(value []byte) error {
	s, offset := f.state, f.state.GetNext()
	s.Next, s.Checksum = offset+1, checksum(value)
	report := &rkcyv1.CutReport{}
	if proto.Unmarshal(value, report) != nil {
		return nil //nolint:nilerr // only workers write reports, and a worker never writes an invalid one
	}
	end := uint64(s.GetNext())
	// A worker's cut number is an end offset that it has seen before it wrote the report, so the topic has shrunk.
	if report.GetCutNumber() >= end {
		return fmt.Errorf("%w: a worker has seen offset %d of the cut topic, but its report is at offset %d",
			ErrDiverged, report.GetCutNumber()-1, offset)
	}
	f.advanceReleased(end) // the report may give these partitions a new owner, who starts in a later cut number
	for _, r := range report.GetPartitions() {
		if err := f.update(r, report.GetCutNumber(), end); err != nil {
			return err
		}
	}
	// This time for the partitions that the report has released.
	f.advanceReleased(end)
	closed, resolved := end, end
	for p := range f.current() {
		closed, resolved = min(closed, p.GetClosed()), min(resolved, p.GetResolved())
	}
	if resolved > s.GetCutNumber() {
		s.CutNumber, s.TimeMs = resolved, report.GetTimeMs()
	}
	f.recordClosed(closed)
	return nil
}

// current yields the partitions that have not been retired.
func (f *Frontier) current() iter.Seq[*rkcyv1.FrontierPartition] {
	return func(yield func(*rkcyv1.FrontierPartition) bool) {
		for _, p := range f.state.GetPartitions() {
			if !p.GetRetired() && !yield(p) {
				return
			}
		}
	}
}

// advanceReleased closes the cut numbers before end, the end offset of the cut topic, for each released
// (ownerless) partition. If the partition has no locks, those cut numbers are also resolved. This is safe because
// its next owner must first append a takeover report, and then starts in a cut number beyond that report's
// offset.
func (f *Frontier) advanceReleased(end uint64) {
	for p := range f.current() {
		if r := p.GetReport(); r.GetReleased() {
			p.Closed = end
			if !r.GetLocked() {
				p.Resolved = end
			}
		}
	}
}

// update applies the report of one partition, which closes the cut numbers before cutNumber.
func (f *Frontier) update(r *rkcyv1.PartitionReport, cutNumber, end uint64) error {
	// An unknown partition may be the first of a new generation. retire may then also add it.
	if f.index[PartitionOf(r)] == nil {
		f.retire(r)
	}
	p := f.index[PartitionOf(r)]
	if p == nil { // its first owner, who starts in a cut number beyond this report
		p = f.insert(&rkcyv1.FrontierPartition{Report: r, Closed: end, Resolved: end})
	}
	last := p.GetReport()
	if contradicts(r, last) {
		return fmt.Errorf("%w: partition %d of %s reached change %d in ownership epoch %d, "+
			"but the owner in epoch %d resumed after change %d",
			ErrDiverged, r.GetPartition(), r.GetConcern(), last.GetChanges(), last.GetEpoch(), r.GetEpoch(), r.GetStart())
	}
	// A late report of a former owner must not replace the current one. If it undid a release, the cut would wait for
	// an owner that does not exist.
	afterRelease := r.GetEpoch() == last.GetEpoch() && last.GetReleased()
	if p.GetRetired() || r.GetEpoch() < last.GetEpoch() || afterRelease {
		return nil
	}
	r.Changes = max(r.GetChanges(), last.GetChanges())                   // the reports of one owner can arrive out of order
	r.IndexRevision = max(r.GetIndexRevision(), last.GetIndexRevision()) // no later owner can have a lower revision
	mergeUnresolved(r, last)
	p.Report, p.Closed = r, max(p.GetClosed(), cutNumber)
	// A partition with locks may still receive a marker with a low cut number, so it is resolved only as far as all
	// partitions had closed before its last barrier. Without locks, no marker can change anything.
	p.Resolved = max(p.GetResolved(), f.closedBefore(r.GetBarrier()))
	if !r.GetLocked() {
		p.Resolved = max(p.GetResolved(), cutNumber)
	}
	return nil
}

// mergeUnresolved sets the barrier and the unresolved attempts of r to the latest that are known. last
// is the partition's previous report in the topic, which its owner may have written after r.
func mergeUnresolved(r, last *rkcyv1.PartitionReport) {
	var barrier int64 // each owner starts without a barrier, and lists all transactions that it has inherited
	if r.GetEpoch() == last.GetEpoch() {
		barrier = last.GetBarrier()
	}
	switch {
	// r is the older report, or has no list. It must not erase the attempts by which a lost marker is noticed.
	case r.GetBarrier() < barrier, r.GetLocked() && r.GetUnresolved() == nil:
		r.Barrier, r.Unresolved = barrier, last.GetUnresolved()
	case r.GetBarrier() == barrier && r.GetUnresolved() != nil: // until the next barrier, the list only shrinks
		r.Unresolved.Attempts = slices.DeleteFunc(r.Unresolved.Attempts, func(a *rkcyv1.Attempt) bool {
			_, listed := slices.BinarySearchFunc(last.GetUnresolved().GetAttempts(), a, compareAttempts)
			return !listed
		})
	}
}

// contradicts reports whether two reports of a partition cannot both come from an intact log.
func contradicts(r, last *rkcyv1.PartitionReport) bool {
	switch {
	case r.GetEpoch() > last.GetEpoch(): // a takeover recovers every committed change
		return r.GetStart() < last.GetChanges()
	case r.GetEpoch() < last.GetEpoch(): // a former owner commits nothing after the takeover
		return r.GetChanges() > last.GetChanges()
	}
	return r.GetWriter() != last.GetWriter() // only one claim wins an epoch
}

// retire marks the partitions of earlier generations of r's Concern as retired. If any of them may have had
// locks, the repartitioning has moved those locks to the new generation, but the reports do not say to which
// partitions. Every new partition is then treated as locked, and keeps the cut from advancing until its first
// owner reports. It also inherits the unresolved attempts of all old partitions.
func (f *Frontier) retire(r *rkcyv1.PartitionReport) {
	var locked *rkcyv1.FrontierPartition
	var unresolved []*rkcyv1.Attempt
	for p := range f.current() {
		if old := p.GetReport(); old.GetConcern() == r.GetConcern() && old.GetGeneration() < r.GetGeneration() {
			p.Retired, unresolved = true, append(unresolved, old.GetUnresolved().GetAttempts()...)
			old.Unresolved = nil
			// Without a release, the owner may have taken locks after its last report. The new partitions start from
			// the one that is least resolved.
			mayHaveLocks := old.GetLocked() || !old.GetReleased()
			if mayHaveLocks && (locked == nil || p.GetResolved() < locked.GetResolved()) {
				locked = p
			}
		}
	}
	if locked == nil {
		return
	}
	slices.SortFunc(unresolved, compareAttempts) // mergeUnresolved searches the list
	for i := range r.GetCount() {
		f.insert(&rkcyv1.FrontierPartition{
			Report: &rkcyv1.PartitionReport{
				Concern: r.GetConcern(), Generation: r.GetGeneration(), Partition: i, Count: r.GetCount(), Locked: true, Released: true,
				Unresolved: &rkcyv1.Unresolved{Attempts: unresolved},
			},
			Closed: locked.GetClosed(), Resolved: locked.GetResolved(),
		})
	}
}

func (f *Frontier) insert(p *rkcyv1.FrontierPartition) *rkcyv1.FrontierPartition {
	f.index[PartitionOf(p.GetReport())], f.state.Partitions = p, append(f.state.Partitions, p)
	return p
}

// recordClosed records the cut number that all partitions have closed as of the last report.
func (f *Frontier) recordClosed(closed uint64) {
	s := f.state
	if n := len(s.GetClosed()); n == 0 || closed > s.GetClosed()[n-1].GetCutNumber() {
		s.Closed = append(s.Closed, &rkcyv1.ClosedCut{Offset: s.GetNext(), CutNumber: closed})
	}
	// The cut has passed these, so no barrier can advance it by them.
	s.Closed = slices.DeleteFunc(s.Closed, func(c *rkcyv1.ClosedCut) bool { return c.GetCutNumber() <= s.GetCutNumber() })
	if n := len(s.GetClosed()); n > maxClosed {
		// Dropping an entry is safe: closedBefore then returns an earlier cut number for some offsets, which
		// only delays the cut. Drop the middle entry. The oldest entries are needed for barriers (see
		// rkcyv1.Barrier) that are still queued in a long backlog, and the newest for barriers that have yet
		// to be sent.
		s.Closed = slices.Delete(s.Closed, n/2, n/2+1)
	}
}

// closedBefore returns the cut number that all partitions had closed, according to the reports before the
// given offset of the cut topic: no partition decides any more transactions in an earlier cut number. It
// returns 0 if the retained history of closed cut numbers does not go back that far.
func (f *Frontier) closedBefore(offset int64) uint64 {
	for _, c := range slices.Backward(f.state.GetClosed()) {
		if c.GetOffset() <= offset {
			return c.GetCutNumber()
		}
	}
	return 0
}

// PartitionOf returns the partition that a report describes.
func PartitionOf(r *rkcyv1.PartitionReport) storageapi.Partition {
	return storageapi.Partition{Concern: r.GetConcern(), Generation: r.GetGeneration(), Partition: r.GetPartition()}
}
