package consistentcut

import (
	"math"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// selection summarizes the changes of one instance in a cut. They can arrive in any order, because each
// generation has its own partition.
type selection struct {
	// last is the last change.
	last entry
	// first is the place of the first change that the database lacks, or zero if it has all of them. origin is the
	// origin of that change.
	first  place
	origin rkcyv1.Origin
	// interrupted is true if a change that the database lacks has deleted or replaced the instance.
	interrupted bool
	// repeated lists the creations that another creation follows without a deletion between them. That happens when
	// the key of an insert-only table is reused, and each of them is a row.
	repeated []entry
}

// add adds a change. applied is true if the database has it.
func (s *selection) add(e *entry, applied bool) {
	isLast := s.last.feed == nil || e.follows(s.last.place)
	if e.creates() && s.last.creates() {
		earlier := e
		if isLast {
			earlier = &s.last
		}
		s.repeated = append(s.repeated, *earlier)
	}
	if isLast {
		s.last = *e
	}
	// The origin tells the database what has become of the row that it has, so the changes behind that row do not count.
	if !applied {
		if s.first.feed == nil || s.first.follows(e.place) {
			s.first, s.origin = e.place, e.origin
		}
		s.interrupted = s.interrupted || e.interrupts
	}
	if s.interrupted { // a deletion may separate the creations, and the table then has one row per key
		s.repeated = nil
	}
}

// place is the place of a change in the log.
type place struct {
	feed   *feed
	number uint64
}

// follows reports whether the change at p was committed after another change of the same instance.
func (p place) follows(other place) bool {
	if own, others := p.feed.partition.Generation, other.feed.partition.Generation; own != others {
		return own > others
	}
	return p.number > other.number
}

// entry is a storage record. A later change often overwrites the change of an instance before the cut ends, so that
// stays serialized until then.
type entry struct {
	place
	// before is the partition's read position just before this change. While the change is left for a later
	// cut, the applied offset must not pass this position, so that a restart reads the change again.
	before storageapi.AppliedOffset
	raw    []byte
	// change is the decoded record, or nil if decoding has been put off.
	change *rkcyv1.Change
	// copied is true if a repartitioning has copied the record from the previous generation.
	copied bool

	// The remaining fields are taken from the change.

	key        string // its logrecord.Subject, so a scheduled call is selected like an instance
	cutNumber  uint64
	origin     rkcyv1.Origin
	interrupts bool
}

func (e *entry) creates() bool { return e.origin == rkcyv1.Origin_ORIGIN_CREATED }

// decode returns the change of an entry.
func (e *entry) decode() *rkcyv1.Change {
	if e.change != nil {
		return e.change
	}
	both := &struct {
		change rkcyv1.Change
		after  rkcyv1.Instance
	}{}
	both.change.After = &both.after
	_ = codec.MergeUntrusted(e.raw, &both.change) // entry.read has checked it
	return &both.change
}

// read sets the fields that are taken from e.raw, and returns an error unless that is a valid change.
func (e *entry) read() error {
	if e.skim() {
		return nil
	}
	change, err := logrecord.DecodeChange(e.raw)
	if err != nil {
		return err
	}
	if change.GetOutcomes() != nil || change.GetPending() != nil {
		e.change = change
	} else if change.GetKey() == "" {
		return errIncomplete
	}
	e.key, e.cutNumber = logrecord.Subject(change), change.GetCutNumber()
	e.origin, e.interrupts = change.GetOrigin(), logrecord.Interrupts(change)
	return nil
}

// The tags that skim reads, in rkcyv1.Change and in rkcyv1.Instance.
const (
	changeKey       = 1<<3 | codec.Delimited
	changeAfter     = 2<<3 | codec.Delimited
	changeTxnID     = 3<<3 | codec.Delimited
	changeCutNumber = 7<<3 | codec.Varint
	changeBefore    = 8<<3 | codec.Delimited
	changeOrigin    = 12<<3 | codec.Varint
	instanceVersion = 2<<3 | codec.Varint
)

// skim is a shortcut through read for a valid change of an instance without events. It returns false for any other record.
func (e *entry) skim() bool {
	var version uint64
	for m, i := wire.View(e.raw), 0; i < len(m); {
		tag, start, end := codec.FieldAt(m, i)
		switch tag {
		case changeKey:
			e.key = m[start:end]
			if !wire.IsText(e.key) {
				return false
			}
		case changeAfter:
			for after, j := m[:end], start; j < len(after); {
				tag, start, j = codec.FieldAt(after, j)
				if tag == 0 {
					return false
				}
				if tag == instanceVersion {
					version = codec.NumberAt(after, start)
				}
			}
		case changeCutNumber:
			e.cutNumber = codec.NumberAt(m, start)
		case changeOrigin:
			e.origin = rkcyv1.Origin(codec.NumberAt(m, start))
		case changeTxnID, changeBefore:
		default:
			if tag == 0 || tag&7 != codec.Varint { // a number cannot be invalid
				return false
			}
		}
		i = end
	}
	e.interrupts = logrecord.InterruptsAt(version, e.origin)
	return e.key != ""
}

// supersedes reports whether e is a later Pending record than other, which belongs to the same
// transaction. The records may come from different partitions, so they are ordered by the transaction's
// progress: by attempt, then by visit, then by whether the visit waits for a timer or is stuck. A
// tombstone comes last. Records with equal progress share a partition, and are ordered by the log.
func (e *entry) supersedes(other *entry) bool {
	progress := func(e *entry) []uint32 {
		switch next := e.change.GetPending().GetNext(); {
		case next == nil:
			return []uint32{math.MaxUint32, math.MaxUint32}
		case next.GetDueMs() > 0 || next.GetStuck():
			return []uint32{next.GetVisit().GetAttempt(), next.GetVisit().GetVisit(), 1}
		default:
			return []uint32{next.GetVisit().GetAttempt(), next.GetVisit().GetVisit(), 0}
		}
	}
	order := slices.Compare(progress(e), progress(other))
	return order > 0 || order == 0 && e.follows(other.place)
}
