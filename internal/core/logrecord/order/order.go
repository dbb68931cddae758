// Package order deduplicates records by sequence number without requiring them to arrive in order.
// It serves readers that must not wait for a missing record: observers, which can start anywhere in
// the log, and receivers of requests, whose order is irrelevant. A reader that needs the records in
// order uses logrecord.Sequence.
package order

import (
	"maps"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Once accepts the first occurrence of each record in process, storage and dead-letter topics. The
// zero value is ready to use.
type Once struct{ sources map[source]*history }

// source identifies a stream of sequence numbers: one writer in one partition.
type source struct {
	at     logrecord.TopicPartition
	writer uint64
}

// history holds the sequence numbers received from one source.
type history struct {
	set Set
	// last and offset are the sequence number and offset of the most recently accepted record; see
	// logrecord.Record.SharesNumberAt.
	last   uint64
	offset int64
}

// Take reports whether r is not a duplicate. It accepts every record without a sequence number.
func (o *Once) Take(r *logrecord.Record) bool {
	if r.Sequence == 0 {
		return true
	}
	if o.sources == nil {
		o.sources = map[source]*history{}
	}
	from := source{logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Writer}
	n := o.sources[from]
	if n == nil {
		n = &history{}
		o.sources[from] = n
	}
	if r.Sequence == n.last && r.SharesNumberAt(n.offset) {
		return true
	}
	if !n.set.Add(r.Sequence) {
		return false
	}
	if s := &n.set; len(s.runs) > maxRuns { // give up the oldest gap
		s.runs[1].first = s.runs[0].first
		s.runs = s.runs[1:]
	}
	n.last, n.offset = r.Sequence, r.Offset
	return true
}

// maxRuns limits the number of ranges of sequence numbers tracked for a writer. Above it, the
// oldest gap between ranges is treated as received. Some gaps never fill, because records that
// reach an owner directly are not in the log.
const maxRuns = 1024

// Newest filters a storage topic for readers that need only the latest state of each instance. It
// rejects a record if it has seen a higher sequence number for the same key. The zero value is
// ready to use.
type Newest struct{ sequences map[string]uint64 }

// Take reports whether r is the newest record for its key so far. It accepts every record without a
// sequence number.
func (n *Newest) Take(r *logrecord.Record) bool {
	if r.Sequence == 0 {
		return true
	}
	if r.Sequence < n.sequences[string(r.Key)] { // it was sent again after a crash, and would undo a later record
		return false
	}
	if n.sequences == nil {
		n.sequences = map[string]uint64{}
	}
	n.sequences[string(r.Key)] = r.Sequence
	return true
}

// SnapshotKey is the key of the record that starts a snapshot of a state partition
// (rkcy.v1.Snapshot). All live records follow it. If the log is truncated while it is being read,
// the reader misses tombstones; the snapshot tells it which keys are still live.
const SnapshotKey = "s"

// State filters a state partition, accepting the newest record for each key. In state topics, the
// sequence number of a record is its version. The zero value is ready to use.
type State struct {
	newest Newest
	// floor is the version of the last complete snapshot, or 0 if there is none. Records with a lower version
	// are obsolete and are rejected.
	floor uint64
	// parts tracks the incomplete snapshots, by version.
	parts map[uint64]*part
}

type part struct {
	records int
	seen    map[string]bool
}

// Replace applies the state record r to live, the caller's map of current values by record key. It filters r
// through s, and deletes the entries that r makes obsolete: the entry for r's own key and, if r completes a
// snapshot, those that the snapshot lacks. It reports whether r is the newest record for its key, in which case
// the caller should store its value.
func Replace[T any](s *State, live map[string]T, r *logrecord.Record) bool {
	accepted, ended := s.Take(r)
	if accepted {
		delete(live, string(r.Key))
	}
	if ended {
		maps.DeleteFunc(live, func(key string, _ T) bool { return s.Ended(key) })
	}
	return accepted
}

// Take reports whether r is accepted and replaces the previous value of its key. If ended is true,
// r completes a snapshot, and the caller must drop every key for which Ended returns true.
func (s *State) Take(r *logrecord.Record) (accepted, ended bool) {
	if r.Sequence != 0 && r.Sequence < s.floor {
		return false, false
	}
	accepted = s.newest.Take(r)
	p := s.parts[r.Sequence]
	switch {
	case string(r.Key) == SnapshotKey && p == nil: // a repeated start must not discard the records seen so far
		record := &rkcyv1.StateRecord{}
		if proto.Unmarshal(r.Value, record) != nil {
			return false, false // the processor reports malformed records
		}
		if s.parts == nil {
			s.parts = map[uint64]*part{}
		}
		p = &part{int(record.GetSnapshot().GetRecords()), map[string]bool{}}
		s.parts[r.Sequence] = p
	// A set, not a count: a record that is sent again must not make the snapshot look complete.
	case p != nil && len(r.Value) > 0 && string(r.Key) != SnapshotKey:
		p.seen[string(r.Key)] = true
	}
	if p == nil || len(p.seen) < p.records {
		return accepted, false
	}
	// The snapshot is complete. It repeats every live key with its own version, so all older versions have ended.
	s.floor = r.Sequence
	maps.DeleteFunc(s.parts, func(version uint64, _ *part) bool { return version <= s.floor })
	maps.DeleteFunc(s.newest.sequences, func(_ string, number uint64) bool { return number < s.floor })
	return accepted, true
}

// Ended reports whether key is absent from the last complete snapshot and has not been written
// since.
func (s *State) Ended(key string) bool { return s.floor == 0 || s.newest.sequences[key] < s.floor }
