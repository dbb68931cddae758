// Package statelog persists the state of a partition other than its instances: locks, waiters, timers,
// idempotency records and so on.
//
// That state is a map of records. The parts of the engine update it with Log.Set, and the log writes
// the differences in two stages: to the journal with each batch, and to the state topic with each
// checkpoint. A record that is set and deleted within one stage is never written there. When most of
// the state topic is obsolete, or on request, a snapshot replaces it. A Reader rebuilds the map.
package statelog

import (
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// RecordOverhead bounds the bytes that the journal needs for a record besides its key, value and headers.
const RecordOverhead = 48

// Emit receives a record to write. A nil record is a tombstone.
type Emit func(key string, record *rkcyv1.StateRecord)

// Log holds the state records of one partition. Records must not be modified once they are set.
type Log struct {
	partition logrecord.TopicPartition
	// live is the current set of records, including the changes of the batch being built.
	live map[string]*rkcyv1.StateRecord
	// journal and topic track the records that still have to be written to the journal and to the
	// state topic.
	journal, topic stage
	// topicRecords counts the records in the state topic since the last snapshot, including checkpoints.
	topicRecords int
	// snapshotRequested is set from RequestSnapshot until the next Save.
	snapshotRequested bool
	// batchBytes points to the size of the batch being built, which Set increases. It is nil during
	// a restore.
	batchBytes *int
}

// stage tracks how one destination differs from the live records.
type stage struct {
	// written is the set of keys that exist at the destination, and so need a tombstone when
	// deleted.
	written map[string]bool
	// pending lists the keys that have changed, in the order of their first change.
	pending   []string
	isPending map[string]bool
}

func newStage() stage { return stage{written: map[string]bool{}, isPending: map[string]bool{}} }

func (s *stage) add(key string) {
	if !s.isPending[key] {
		s.isPending[key] = true
		s.pending = append(s.pending, key)
	}
}

func (s *stage) clear() {
	s.pending = s.pending[:0]
	clear(s.isPending)
}

// write emits the pending records that the destination needs.
func (s *stage) write(live map[string]*rkcyv1.StateRecord, emit Emit) {
	for _, key := range s.pending {
		switch r := live[key]; {
		case r != nil:
			s.written[key] = true
			emit(key, r)
		case s.written[key]: // a record that was set and deleted in between needs no tombstone
			delete(s.written, key)
			emit(key, nil)
		}
	}
	s.clear()
}

// New returns an empty log for a process partition.
func New(partition logrecord.TopicPartition) *Log {
	return &Log{partition: partition, live: map[string]*rkcyv1.StateRecord{}, journal: newStage(), topic: newStage()}
}

// Meter makes Set add the size of each record to *batchBytes.
func (l *Log) Meter(batchBytes *int) { l.batchBytes = batchBytes }

// Get returns a record, or nil.
func (l *Log) Get(key string) *rkcyv1.StateRecord {
	r := l.live[key]
	if r == nil || r.GetKind() != nil { // a record without a kind is packed
		return r
	}
	decoded := &rkcyv1.StateRecord{}
	if err := codec.Unmarshal(r.ProtoReflect().GetUnknown(), decoded); err != nil {
		invariant.Fail(l.partition, "the packed state record %q cannot be decoded: %v", key, err)
	}
	return decoded
}

// Pack keeps a record in serialized form, which takes a fraction of the memory. Get then returns a new copy each time.
// The bytes are stored as the unknown fields of an empty record, so that it has the same encoding as the original.
// Pack does nothing if the record is missing or packed.
func (l *Log) Pack(key string) {
	if r := l.live[key]; r.GetKind() != nil {
		l.live[key], _ = l.pack(key, r)
	}
}

// pack returns the packed form of a record, and the size of its encoding.
func (l *Log) pack(key string, r *rkcyv1.StateRecord) (packed *rkcyv1.StateRecord, size int) {
	raw, err := codec.Marshal(r)
	if err != nil {
		invariant.Fail(l.partition, "state record %q cannot be serialized: %v", key, err)
	}
	packed = &rkcyv1.StateRecord{}
	packed.ProtoReflect().SetUnknown(raw)
	return packed, len(raw)
}

// SetPacked is Set followed by Pack, for a record that is not nil.
func (l *Log) SetPacked(key string, r *rkcyv1.StateRecord) {
	packed, size := l.pack(key, r)
	l.set(key, packed, size)
}

// Encode returns the encoding of a record that an Emit has received. It must not be modified.
func Encode(r *rkcyv1.StateRecord) ([]byte, error) {
	if r.GetKind() == nil { // it is packed
		return r.ProtoReflect().GetUnknown(), nil
	}
	return codec.Marshal(r)
}

// Len returns the number of live records.
func (l *Log) Len() int { return len(l.live) }

// Keys returns the keys of the live records, sorted.
func (l *Log) Keys() []string { return slices.Sorted(maps.Keys(l.live)) }

// Set sets a record, or deletes it if r is nil.
func (l *Log) Set(key string, r *rkcyv1.StateRecord) { l.set(key, r, codec.Size(r)) }

func (l *Log) set(key string, r *rkcyv1.StateRecord, size int) {
	if l.batchBytes != nil {
		if l.journal.isPending[key] { // r replaces the key's pending record, so count only the growth
			*l.batchBytes += max(size-codec.Size(l.live[key]), 0)
		} else {
			*l.batchBytes += size + len(key) + RecordOverhead
		}
	}
	if r == nil {
		delete(l.live, key)
	} else {
		l.live[key] = r
	}
	l.journal.add(key)
}

// Dirty reports whether Set was called since the last Flush.
func (l *Log) Dirty() bool { return len(l.journal.pending) > 0 }

// Flush emits the records for the journal.
func (l *Log) Flush(emit Emit) {
	// Only what the journal has may reach the state topic. Otherwise a takeover could restore state that was never committed.
	l.journal.write(l.live, func(key string, r *rkcyv1.StateRecord) {
		l.topic.add(key)
		emit(key, r)
	})
}

// CountCheckpoint accounts for a checkpoint record in the state topic.
func (l *Log) CountCheckpoint() { l.topicRecords++ }

// RequestSnapshot makes the next Save write a snapshot.
func (l *Log) RequestSnapshot() { l.snapshotRequested = true }

// NeedsSnapshot reports whether a snapshot was requested, or the state topic has more than limit
// records, most of them obsolete.
func (l *Log) NeedsSnapshot(limit int) bool {
	// The ratio keeps a large live state from being written again and again.
	mostlyObsolete := l.topicRecords > limit && l.topicRecords > 4*len(l.live)
	return l.snapshotRequested || mostlyObsolete
}

// Save emits the records for the state topic. It must follow a Flush. If it returns true, the records
// are a snapshot, and all earlier ones can be deleted.
func (l *Log) Save(limit int, emit Emit) (snapshot bool) {
	if l.Dirty() {
		invariant.Fail(l.partition, "state record %q would reach the state topic before the journal", l.journal.pending[0])
	}
	if !l.NeedsSnapshot(limit) {
		l.topic.write(l.live, func(key string, r *rkcyv1.StateRecord) {
			l.topicRecords++
			emit(key, r)
		})
		return false
	}
	// The count tells a reader when it has the whole snapshot. Until then, it must keep the older records.
	emit(KeySnapshot, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Snapshot{Snapshot: &rkcyv1.Snapshot{Records: uint32(len(l.live))}}})
	clear(l.topic.written)
	l.topic.clear()
	for _, key := range l.Keys() {
		emit(key, l.live[key])
		l.topic.written[key] = true
	}
	l.topicRecords, l.snapshotRequested = 1+len(l.live), false
	return true
}
