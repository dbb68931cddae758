package engine

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxHotBytes is the size of the largest value that hotRows keeps decoded. That memory counts toward no limit.
const maxHotBytes = 4 << 10

// hotRows remembers some of the instances that direct runs have written in the batch being built, so that the next run
// need not route, find and decode them. The cache's bytes remain the truth: a row counts only while the cache has the same
// change. A run takes the model's work out of a row, and puts it back only when it commits.
type hotRows struct {
	rows [256]hotRow
	// used lists the rows that are not empty.
	used []*hotRow
}

type hotRow struct {
	concern, key string
	part         *partition
	cached       cache.Handle
	// change is the sequence number of the change that has stored this version.
	change uint64

	// The remaining fields are those of modelapi.Copy.
	decoded proto.Message
	notes   []string
	places  []modelapi.Place
}

// slot returns the only row that can have the instance of an entry.
func (h *hotRows) slot(e *entry) *hotRow { return &h.rows[e.keyHash%uint64(len(h.rows))] }

// open opens a new entry for the step s, if the batch has written its instance, and nobody else has an interest in it.
func (h *hotRows) open(e *entry, s *rkcyv1.Step) bool {
	row := h.slot(e)
	p := row.part
	if p == nil || row.key != s.Key || row.concern != s.Concern || len(p.cancels.order) > 0 || !p.locks.IsFree(s.Key) {
		return false
	}
	e.stored.Value, e.stored.Version = p.instances.GetChange(row.cached, row.change)
	if e.stored.Version == 0 {
		return false
	}
	e.part, e.cached, e.write = p, row.cached, true
	e.Hot = len(e.stored.Value) <= maxHotBytes
	e.Decoded, e.AllKnown, row.decoded = row.decoded, row.decoded != nil, nil
	// Swapping leaves the row with empty lists, and saves both sides an allocation.
	e.Notes, row.notes = row.notes, e.Notes
	e.Places, row.places = row.places, e.Places
	return true
}

// put remembers an entry whose change is the last of its partition.
func (h *hotRows) put(e *entry) {
	row := h.slot(e)
	if row.part == nil {
		h.used = append(h.used, row)
	}
	row.concern, row.key, row.part, row.cached, row.change = e.first.Concern, e.key, e.part, e.cached, e.part.changes
	row.decoded, row.notes, row.places = nil, row.notes[:0], row.places[:0]
	if !e.Hot { // most instances are written once per batch
		return
	}
	if e.AllKnown && len(e.Current.Value) <= maxHotBytes {
		row.decoded = e.Decoded
	}
	if !e.Moved {
		e.Notes, row.notes = row.notes, e.Notes
		e.Places, row.places = row.places, e.Places
	}
}

// clear forgets all instances.
func (h *hotRows) clear() {
	for _, row := range h.used {
		row.concern, row.key, row.part, row.decoded = "", "", nil, nil
		clear(row.notes)
		clear(row.places)
	}
	h.used = h.used[:0]
}
