package engine

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// stateLog turns what happens to holds and parked visits into as few records as possible: what
// comes and goes within one batch leaves no trace in the journal, and what comes and goes between
// two checkpoints leaves none in the state topic.
type stateLog struct {
	live map[string]*rkcyv1.StateRecord // as of the batch being built
	// journaled and saved say what the journal, with what was before it, and the state topic have.
	journaled, saved map[string]bool
	dirty            keySet // since the last batch
	unsaved          keySet // since the last checkpoint
	// batchBytes is the size of the batch being built, to which set adds. It is nil during a restore.
	batchBytes *int

	// records counts those of the state topic since the last snapshot, including checkpoints.
	records int
}

// keySet has keys in the order in which they were added.
type keySet struct {
	keys []string
	has  map[string]bool
}

func (s *keySet) add(key string) {
	if s.has[key] {
		return
	}
	if s.has == nil {
		s.has = map[string]bool{}
	}
	s.has[key] = true
	s.keys = append(s.keys, key)
}

func (s *keySet) clear() {
	s.keys = s.keys[:0]
	clear(s.has)
}

func newStateLog() *stateLog {
	return &stateLog{live: map[string]*rkcyv1.StateRecord{}, journaled: map[string]bool{}, saved: map[string]bool{}}
}

func (s *stateLog) set(key string, record *rkcyv1.StateRecord) {
	if s.batchBytes != nil {
		size := proto.Size(record)
		if s.dirty.has[key] { // the batch has only the last record of a key
			*s.batchBytes += max(size-proto.Size(s.live[key]), 0)
		} else {
			*s.batchBytes += size + len(key) + recordOverhead
		}
	}
	if record == nil {
		delete(s.live, key)
	} else {
		s.live[key] = record
	}
	s.dirty.add(key)
}

// flush calls emit for every record that the journal needs with this batch; a nil record says
// that there is none any more.
func (s *stateLog) flush(emit func(key string, record *rkcyv1.StateRecord)) {
	for _, key := range s.dirty.keys {
		record := s.live[key]
		if record == nil && !s.journaled[key] {
			continue
		}
		emit(key, record)
		s.unsaved.add(key)
		if record == nil {
			delete(s.journaled, key)
		} else {
			s.journaled[key] = true
		}
	}
	s.dirty.clear()
}

// needsSnapshot reports whether the state topic has more than limit records, most of them obsolete.
func (s *stateLog) needsSnapshot(limit int) bool {
	return s.records > limit && s.records > 4*len(s.live)
}

// save does the same as flush for the state topic, after flush. Past limit records it writes a snapshot of
// all that is live, and reports that everything before it can be deleted.
func (s *stateLog) save(limit int, emit func(key string, record *rkcyv1.StateRecord)) (snapshot bool) {
	if s.needsSnapshot(limit) {
		emit(snapshotKey, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Snapshot{Snapshot: &rkcyv1.Snapshot{Records: uint32(len(s.live))}}}) //nolint:gosec // few
		clear(s.saved)
		for _, key := range slices.Sorted(maps.Keys(s.live)) {
			emit(key, s.live[key])
			s.saved[key] = true
		}
		s.records = 1 + len(s.live)
		s.unsaved.clear()
		return true
	}
	for _, key := range s.unsaved.keys {
		record := s.live[key]
		if record == nil && !s.saved[key] {
			continue
		}
		emit(key, record)
		s.records++
		if record == nil {
			delete(s.saved, key)
		} else {
			s.saved[key] = true
		}
	}
	s.unsaved.clear()
	return false
}
