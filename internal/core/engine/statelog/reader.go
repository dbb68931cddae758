package statelog

import (
	"maps"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Reader rebuilds a Log from a state partition.
//
// The records of a former owner can arrive late, so offsets do not give their order. Each record
// has a version instead, which orders records by owner and then by batch.
type Reader struct {
	log *Log
	// versions records the highest version seen for each key.
	versions map[string]uint64
	// floor is the version of the last complete snapshot.
	floor uint64
	// snapshots maps a version to the snapshot that began with that version.
	snapshots map[uint64]*snapshot
	// next is the offset after the last record.
	next int64
	// truncated is set if Kafka deleted records of the partition before the reader saw them, and no complete
	// snapshot has been read since then to make up for them.
	truncated bool
}

type snapshot struct {
	records int
	seen    map[string]bool
}

// NewReader returns a reader that fills an empty log.
func NewReader(log *Log) *Reader {
	return &Reader{log: log, versions: map[string]uint64{}, snapshots: map[uint64]*snapshot{}}
}

// Advance must be called for every record of the partition, in order and before Apply.
func (r *Reader) Advance(offset int64) {
	r.log.topicRecords++
	r.truncated, r.next = r.truncated || offset > r.next, offset+1 // a jump in the offsets means that records were deleted
}

// Next returns the offset after the last record.
func (r *Reader) Next() int64 { return r.next }

// Apply applies a record to the log. A record without a kind is a tombstone.
func (r *Reader) Apply(key string, version uint64, record *rkcyv1.StateRecord) {
	if begin := record.GetSnapshot(); begin != nil {
		if r.snapshots[version] == nil { // a repeated header must not discard the records seen so far
			r.snapshots[version] = &snapshot{int(begin.GetRecords()), map[string]bool{}}
		}
		r.applySnapshot(version) // an empty snapshot is complete at once
		return
	}
	// A late record of a former owner must replace neither a newer record of its key, nor its absence from a newer snapshot.
	if version >= max(r.floor, r.versions[key]) {
		r.versions[key] = version
		if record.GetKind() == nil {
			delete(r.log.live, key)
		} else {
			r.log.live[key] = record
		}
	}
	// It counts toward its snapshot even if a newer record has replaced it.
	if s := r.snapshots[version]; s != nil && record.GetKind() != nil {
		s.seen[key] = true
		r.applySnapshot(version)
	}
}

// applySnapshot drops the records that are older than a snapshot, once the whole snapshot has been
// read. This also removes records whose tombstones the reader missed because the topic was
// truncated during the read.
func (r *Reader) applySnapshot(version uint64) {
	s := r.snapshots[version]
	if len(s.seen) < s.records || version <= r.floor { // it is incomplete, or a later snapshot has been applied
		return
	}
	r.floor, r.log.topicRecords, r.truncated = version, s.records+1, false
	maps.DeleteFunc(r.snapshots, func(began uint64, _ *snapshot) bool { return began <= version }) // a standby reads indefinitely
	for key, keyVersion := range r.versions {
		if keyVersion < version {
			delete(r.log.live, key)
			delete(r.versions, key)
		}
	}
}

// Complete reports whether the log reflects every record before the offset end.
func (r *Reader) Complete(end int64) bool { return !r.truncated && r.next >= end }

// Finish must be called after the last record and before Log.Set. It marks every restored key as already
// written to the journal and the state topic, so that deleting the key later writes a tombstone.
func (r *Reader) Finish() {
	for key := range r.log.live {
		r.log.journal.written[key], r.log.topic.written[key] = true, true
	}
}
