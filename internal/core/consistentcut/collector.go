package consistentcut

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ErrInvalidChange is wrapped by the error for a storage record that cannot be decoded.
var ErrInvalidChange = errors.New("not a valid change")

var errIncomplete = errors.New("it lacks a key or a sequence number")

// maxReused is the number of instances, or of a partition's changes, above which the memory of a cut is not kept for the next one.
const maxReused = 1 << 16

// Collector picks the changes of successive cuts from the records of the storage partitions.
//
// Pass it records with Add at any time. Begin starts a cut; once Missing yields nothing, Finish
// returns it, unless Tear reports that it is incomplete. A cut holds only the last change of each
// instance, so its size does not depend on how often the instances have changed. The origin of that
// change accounts for the changes that it overwrites. A creation never overwrites another one.
//
// A change of a later cut number can precede the changes of the cut in its partition. The Collector
// keeps such a change for a later cut, and the partition's applied offset stays before it. After a
// restart, the Collector therefore reads some changes that the database has, and leaves them out.
type Collector struct {
	feeds map[storageapi.Partition]*feed
	// sorted lists the same feeds by Concern, generation and partition.
	sorted []*feed
	// cutNumber is the first cut number that the current or last cut excludes.
	cutNumber uint64
	// end is the offset in the cut topic after the last report of that cut. Cut numbers are offsets of that
	// topic, so every change that those reports cover has a cut number below end.
	end uint64
	// err is the result of Err.
	err error
	// selections summarizes the changes of each instance in the current cut; see feed.selected.
	selections []selection
	// current is the last result of Collector.feed.
	current *feed
	// pending holds the last Pending record of each transaction in the current cut, by transaction ID.
	pending map[string]entry
	// unresolved is the result of Frontier.Unresolved for the current cut.
	unresolved map[Attempt]storageapi.Partition
	// attempts lists the same attempts by transaction.
	attempts map[txn.ID][]Attempt
	// torn is the set of unresolved attempts that have ended, according to the current cut.
	torn map[Attempt]bool
	// first is the cut number that the database had when the Collector was created.
	first uint64
	// bytes is the total size of the changes that wait for a later cut, in feed.queue and feed.postponed of
	// all feeds.
	bytes int
	// cutBytes is the size of the changes in the current cut, including overwritten ones.
	cutBytes int
	// maxPostponed limits postponedBytes, the total size of the changes in feed.postponed of all feeds. Above
	// the limit, the Collector drops further postponed changes to save memory; see Overflowed.
	maxPostponed, postponedBytes int
	overflowed                   bool
}

// feed is the state of one storage partition.
type feed struct {
	partition storageapi.Partition
	// selected maps keys to indexes in Collector.selections. All feeds of a Concern share it.
	selected *map[string]int
	order    logrecord.Sequence
	// read is the position after the last record that Add has consumed.
	read storageapi.AppliedOffset
	// gap is true if the next change is missing although later ones have arrived.
	gap bool
	// limit is the sequence number up to which changes may belong to the current cut.
	limit uint64
	// queue lists the changes that have been read but whose sequence numbers are above f.limit, so that they
	// cannot belong to the current cut.
	queue []entry
	// postponed lists the changes whose sequence numbers are at most f.limit, but whose cut number is too late
	// for the current cut.
	postponed []entry
	// blocks lists the idempotency records in the current cut.
	blocks []*rkcyv1.Change
	// placed holds the other changes during Finish. The index is the distance of a change from limit, so they need no sort.
	placed []*rkcyv1.Change
	// applied is the applied offset of the last cut.
	applied storageapi.AppliedOffset
	// reported is the limit of the cut that the database had when the Collector was created.
	reported uint64
}

// put adds the change with the given sequence number, which must not be above f.limit, to the result of takeChanges.
func (f *feed) put(number uint64, change *rkcyv1.Change) {
	i := int(f.limit - number)
	f.placed = append(f.placed, make([]*rkcyv1.Change, max(i+1-len(f.placed), 0))...)
	f.placed[i] = change
}

// takeChanges returns the changes of the current cut in the order of the log, followed by its idempotency records.
func (f *feed) takeChanges() []*rkcyv1.Change {
	placed := slices.DeleteFunc(f.placed, func(c *rkcyv1.Change) bool { return c == nil })
	slices.Reverse(placed)
	changes := slices.Concat(placed, f.blocks)
	clear(placed)
	f.placed, f.blocks = placed[:0], nil
	if cap(f.placed) > maxReused {
		f.placed = nil
	}
	return changes
}

// NewCollector returns a Collector that resumes at the cut number and the applied offsets of a
// database. It overflows if it has to postpone more than maxPostponed bytes of changes.
func NewCollector(from storageapi.Position, maxPostponed int) *Collector {
	c := &Collector{
		feeds: map[storageapi.Partition]*feed{}, pending: map[string]entry{}, torn: map[Attempt]bool{},
		first: from.CutNumber, maxPostponed: maxPostponed,
	}
	for p, at := range from.Applied {
		f := c.feed(p)
		f.read, f.applied, f.limit = at, at, at.Number
		f.order.Begin(at.Number)
	}
	if at, err := Decode(from.Frontier); err == nil { // the caller has decoded it too, and reports the error
		for p, number := range at.Changes() {
			c.feed(p).reported = number
		}
	}
	return c
}

func (c *Collector) feed(p storageapi.Partition) *feed {
	if c.current != nil && c.current.partition == p {
		return c.current
	}
	f := c.feeds[p]
	if f == nil {
		f = &feed{partition: p, selected: &map[string]int{}}
		if i := slices.IndexFunc(c.sorted, func(other *feed) bool { return other.partition.Concern == p.Concern }); i >= 0 {
			f.selected = c.sorted[i].selected
		}
		f.order.Begin(0)
		c.feeds[p], c.sorted = f, append(c.sorted, f)
		slices.SortFunc(c.sorted, func(a, b *feed) int { return a.partition.Compare(b.partition) })
	}
	c.current = f
	return f
}

// Read returns the position up to which a partition has been read.
func (c *Collector) Read(p storageapi.Partition) storageapi.AppliedOffset { return c.feed(p).read }

// Bytes returns the size of the changes that wait for a later cut.
func (c *Collector) Bytes() int { return c.bytes }

// CutBytes returns the size of the changes that have joined the current cut, including those that
// later ones have overwritten.
func (c *Collector) CutBytes() int { return c.cutBytes }

// Add consumes the next record of a storage partition, and reports whether it is a new change. It
// returns an error if the record is corrupt, and has then not consumed it. The Collector keeps r.Value.
func (c *Collector) Add(p storageapi.Partition, r *logrecord.Record) (bool, error) {
	f := c.feed(p)
	if r.Offset < f.read.Next {
		if r.Sequence > f.read.Number { // the consumer has started over, because its offset no longer existed
			return false, fmt.Errorf("%w: change %d of %s[%d] is at offset %d, but the topic had reached offset %d without it",
				ErrDiverged, r.Sequence, r.Topic, r.Partition, r.Offset, f.read.Next)
		}
		return false, nil
	}
	// Work on a copy, so that a corrupt record is not consumed.
	order := f.order
	if !order.Take(r) {
		// The record is a duplicate, or has overtaken a missing change and will be resent. In the
		// second case, do not advance the offset until the gap is filled, so that the log retains
		// the record.
		f.gap = f.gap || r.Sequence > f.read.Number
		if !f.gap {
			f.read.Next = r.Next()
		}
		return false, nil
	}
	e := entry{place: place{f, r.Sequence}, before: f.read, raw: r.Value, copied: r.IsCopy()}
	err := e.read()
	if err == nil && r.Sequence == 0 {
		err = errIncomplete
	}
	if err != nil { // only processors write to this topic, so skipping the record could lose a change
		return false, fmt.Errorf("storage record at %s[%d]@%d is %w: %w", r.Topic, r.Partition, r.Offset, ErrInvalidChange, err)
	}
	f.order, f.read, f.gap = order, storageapi.AppliedOffset{Next: r.Next(), Number: r.Sequence}, false
	if e.number <= f.limit {
		c.classify(&e)
	} else { // no report has counted it yet
		f.queue, c.bytes = append(f.queue, e), c.bytes+len(e.raw)
	}
	return true, nil
}

// Begin starts collecting the latest complete cut of the given Frontier. The Frontier's cut number must not be
// lower than that of any cut that the database has applied. If the current cut has not been finished, the new
// one includes it.
func (c *Collector) Begin(at *Frontier) {
	c.cutNumber, c.end = at.CutNumber(), uint64(at.Next())
	for p, number := range at.Changes() {
		f := c.feed(p)
		f.limit = max(f.limit, number)
	}
	c.setUnresolved(at.Unresolved())
	c.postponedBytes = 0
	for _, f := range c.sorted {
		n := 0
		for n < len(f.queue) && f.queue[n].number <= f.limit {
			n++
		}
		// The postponed changes go first, so that those that are postponed again stay in the order of the log. Finish
		// takes the applied offset from the first of them.
		postponed := f.postponed
		f.postponed = nil
		for _, candidates := range [...][]entry{postponed, f.queue[:n]} {
			for i := range candidates {
				c.bytes -= len(candidates[i].raw)
				c.classify(&candidates[i])
			}
		}
		f.queue = slices.Delete(f.queue, 0, n)
	}
}

// classify adds a change to the current cut, or postpones it if its cut number is too late for that cut. The
// change's sequence number must not be above e.feed.limit.
func (c *Collector) classify(e *entry) {
	f := e.feed
	switch {
	case e.cutNumber >= c.end:
		c.err = fmt.Errorf("%w: change %d in partition %d of %s was made after it had been reported, so it has replaced a lost change",
			ErrDiverged, e.number, f.partition.Partition, f.partition.Concern)
	case e.cutNumber >= c.cutNumber && !failpoint.Off(failpoint.ConsistentCuts):
		c.overflowed = c.overflowed || c.postponedBytes > c.maxPostponed
		// After an overflow, keep only the partition's first postponed change, which determines its applied
		// offset.
		if !c.overflowed || len(f.postponed) == 0 {
			f.postponed = append(f.postponed, *e)
			c.bytes, c.postponedBytes = c.bytes+len(e.raw), c.postponedBytes+len(e.raw)
		}
		return
	case e.change.GetOutcomes() != nil:
		f.blocks = append(f.blocks, e.change)
	case e.key == "": // the Pending record of a retry or a saga
		// Skip a record that the database has already applied. The transaction's next Pending record
		// may be in a partition that is not read again, so reapplying this record could revive a
		// transaction that has ended.
		id := string(e.change.GetPending().GetTxnId())
		if last, known := c.pending[id]; e.cutNumber >= c.first && (!known || e.supersedes(&last)) {
			c.pending[id] = *e
		}
	case e.copied:
		// The original is in this cut or an earlier one, and writing a change twice is not harmless in an insert-only or shared
		// table. The copy has only held back the applied offset, so that processors keep the instance in memory.
	default:
		i, known := (*f.selected)[e.key]
		if !known {
			i, c.selections = len(c.selections), append(c.selections, selection{})
			(*f.selected)[e.key] = i
		}
		c.selections[i].add(e, c.hasApplied(e))
	}
	c.cutBytes += len(e.raw)
	if len(c.unresolved) > 0 {
		c.checkResolved(e.decode())
	}
}

// hasApplied reports whether the database had a change when the Collector was created. The cut number alone
// does not show that, because resolving a lock can commit a change in a past cut number.
func (c *Collector) hasApplied(e *entry) bool {
	return e.cutNumber < c.first && e.number <= e.feed.reported
}

// Err returns an error that wraps ErrDiverged if the current cut contradicts the reports. Such a cut
// must not be applied.
func (c *Collector) Err() error { return c.err }

// Overflowed reports whether the Collector has dropped postponed changes to save memory. The
// current cut is still valid, but the next one needs a new Collector.
func (c *Collector) Overflowed() bool { return c.overflowed }

// Missing returns the partitions that may have unread changes of the current cut, in order.
func (c *Collector) Missing() (missing []storageapi.Partition) {
	for _, f := range c.sorted {
		if f.read.Number < f.limit {
			missing = append(missing, f.partition)
		}
	}
	return missing
}

// Finish returns the changes of the current cut, and the applied offsets that differ from the last
// cut's. No partition may be missing, and the cut must have no Tear. Without a call to Begin, Finish
// returns only the offsets that have moved past duplicates.
func (c *Collector) Finish() (batches []storageapi.Batch, applied map[storageapi.Partition]storageapi.AppliedOffset) {
	for _, e := range c.pending {
		e.feed.put(e.number, e.change)
	}
	for i := range c.selections {
		s := &c.selections[i]
		// The instance's changes were only read again because of a postponed change before them.
		if c.hasApplied(&s.last) {
			continue
		}
		last := s.last.decode()
		last.Origin = logrecord.CombinedOrigin(s.origin, s.interrupted)
		s.last.feed.put(s.last.number, last)
		for _, e := range s.repeated {
			if !c.hasApplied(&e) {
				e.feed.put(e.number, e.decode())
			}
		}
	}
	applied = map[storageapi.Partition]storageapi.AppliedOffset{}
	c.cutBytes = 0
	// incomplete is the first feed of the current Concern, in order of generation, that has postponed changes.
	var incomplete *feed
	for _, f := range c.sorted {
		c.dropSuperseded(f)
		if all := f.takeChanges(); len(all) > 0 {
			batches = append(batches, storageapi.Batch{Partition: f.partition, Changes: all})
		}
		if incomplete != nil && incomplete.partition.Concern != f.partition.Concern {
			incomplete = nil
		}
		// If an older generation of this Concern has postponed changes, do not advance this partition's
		// applied offset. A restart would read some of the older generation's changes again, so it must also
		// read the newer changes that overwrite them.
		if incomplete != nil && incomplete.partition.Generation < f.partition.Generation {
			continue
		}
		// A restart resumes at this offset, so it must precede every change that the database lacks. Postponed changes
		// precede the queued ones in the partition.
		at := f.read
		if len(f.postponed) > 0 {
			at, incomplete = f.postponed[0].before, cmp.Or(incomplete, f)
		} else if len(f.queue) > 0 {
			at = f.queue[0].before
		}
		if at != f.applied {
			f.applied, applied[f.partition] = at, at
		}
	}
	c.forgetSelections()
	c.pending = map[string]entry{}
	return batches, applied
}

func (c *Collector) forgetSelections() {
	clear(c.selections)
	c.selections = c.selections[:0]
	keep := cap(c.selections) <= maxReused
	if !keep {
		c.selections = nil
	}
	for _, f := range c.sorted {
		clear(*f.selected)
		if !keep {
			*f.selected = map[string]int{}
		}
	}
}

// dropSuperseded drops each postponed change for which the current cut contains a later change of the same
// instance. That order can arise when an operator commits a lock without evidence of its cut number: the change comes
// later in the log, but belongs to an earlier cut number.
func (c *Collector) dropSuperseded(f *feed) {
	if c.overflowed { // dropping the first entry would move the applied offset past changes that were not kept
		return
	}
	f.postponed = slices.DeleteFunc(f.postponed, func(e entry) bool {
		if i, known := (*f.selected)[e.key]; !known || !c.selections[i].last.follows(e.place) {
			return false
		}
		c.bytes -= len(e.raw)
		return true
	})
}
