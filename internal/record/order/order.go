// Package order deduplicates numbered records for readers that must not wait for a missing one:
// observers, which start anywhere in the log, and receivers of requests, whose order is irrelevant.
// A reader that needs the records in order uses record.Sequence.
package order

import (
	"maps"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Once takes each record of process, storage and error topics the first time that it
// arrives. The zero value is ready.
type Once struct{ had map[source]*numbers }

// source is what numbers its records.
type source struct {
	at     record.TopicPartition
	writer uint64
}

// numbers are the sequence numbers that have arrived from a source.
type numbers struct {
	set Set
	// last and offset are those of the record that was taken last. The records of a pack
	// have them in common.
	last   uint64
	offset int64
}

// Take reports whether a record arrives for the first time. One without a number always
// does.
func (o *Once) Take(r *record.Record) bool {
	if r.Sequence == 0 {
		return true
	}
	if o.had == nil {
		o.had = map[source]*numbers{}
	}
	from := source{record.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Writer}
	n := o.had[from]
	if n == nil {
		n = &numbers{}
		o.had[from] = n
	}
	if r.Sequence == n.last && r.Offset == n.offset {
		return true
	}
	if !n.set.Add(r.Sequence) {
		return false
	}
	if s := &n.set; len(s.runs) > maxRuns {
		s.runs[1].first = s.runs[0].first
		s.runs = s.runs[1:]
	}
	n.last, n.offset = r.Sequence, r.Offset
	return true
}

// maxRuns bounds the gaps that are kept open for a writer. Some never close: not all that an edge gives to an
// owner is copied to the log.
const maxRuns = 1024

// Newest takes what is newest of each instance in storage topics, where only the last
// state matters. What is older than that does not count, whenever it arrives. The zero
// value is ready.
type Newest struct{ number map[string]uint64 }

// Take reports whether a record counts. One without a number always does.
func (n *Newest) Take(r *record.Record) bool {
	if r.Sequence == 0 {
		return true
	}
	if r.Sequence < n.number[string(r.Key)] {
		return false
	}
	if n.number == nil {
		n.number = map[string]uint64{}
	}
	n.number[string(r.Key)] = r.Sequence
	return true
}

// SnapshotKey is the key of the record with which a snapshot of a state partition begins
// (rkcy.v1.Snapshot): what is live follows. Without it, a reader that is overtaken by the
// deletion of what is before would miss the ends of what it has read.
const SnapshotKey = "s"

// State takes what is newest of each key of a state partition. The numbers there are
// stamps. The zero value is ready.
type State struct {
	newest Newest
	// floor is the stamp of the last snapshot that is complete.
	floor uint64
	// parts have what was read of the others, by stamp.
	parts map[uint64]*part
}

type part struct {
	records int
	seen    map[string]bool
}

// Replace takes what has ended with a record out of live, which is by key, and reports
// whether the record counts.
func Replace[T any](s *State, live map[string]T, r *record.Record) bool {
	counts, ended := s.Take(r)
	if counts {
		delete(live, string(r.Key))
	}
	if ended {
		maps.DeleteFunc(live, func(key string, _ T) bool { return s.Ended(key) })
	}
	return counts
}

// Take reports whether a record counts. It replaces what was live under its key. With ended
// a snapshot is complete, and Ended tells what else is not live any more.
func (s *State) Take(r *record.Record) (counts, ended bool) {
	if r.Sequence != 0 && r.Sequence < s.floor {
		return false, false
	}
	counts = s.newest.Take(r)
	p := s.parts[r.Sequence]
	switch {
	case string(r.Key) == SnapshotKey && p == nil:
		record := &rkcyv1.StateRecord{}
		if proto.Unmarshal(r.Value, record) != nil {
			return false, false // processors have the last word on it
		}
		if s.parts == nil {
			s.parts = map[uint64]*part{}
		}
		p = &part{int(record.GetSnapshot().GetRecords()), map[string]bool{}}
		s.parts[r.Sequence] = p
	case p != nil && len(r.Value) > 0 && string(r.Key) != SnapshotKey:
		p.seen[string(r.Key)] = true
	}
	if p == nil || len(p.seen) < p.records {
		return counts, false
	}
	s.floor = r.Sequence
	maps.DeleteFunc(s.parts, func(stamp uint64, _ *part) bool { return stamp <= s.floor })
	maps.DeleteFunc(s.newest.number, func(_ string, number uint64) bool { return number < s.floor })
	return counts, true
}

// Ended reports whether the last snapshot has ended what was live under a key.
func (s *State) Ended(key string) bool { return s.floor == 0 || s.newest.number[key] < s.floor }
