package engine

import (
	"encoding/binary"
	"unsafe"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxHotBytes is the size of the largest value that hotRows keeps decoded. That memory counts toward no limit.
const maxHotBytes = 4 << 10

// maxHotAccounted limits the memory that the rows can keep through their chunks; see wire.Heap.Account.
const maxHotAccounted = 2 << 20

const hotRowBits = 9

// hotRows keeps the entries of some instances that direct runs have recently written, so that the next run need not route,
// find and decode them. The cache's bytes remain the truth: a row counts only while the cache has the same change. A run
// takes a row out, and puts it back only when it commits.
type hotRows struct {
	rows [1 << hotRowBits]hotRow
	// used lists the rows that are not empty.
	used []*hotRow
	// run counts the runs.
	run uint64
	// accounted is the sum of the arguments of account since the last call of clear.
	accounted int
}

type hotRow struct {
	// entry is as if a run had just opened the instance for writing, except that it lacks the value.
	entry   entry
	concern string
	// change is the sequence number of the change that has stored this version, or 0 if the row has been taken.
	change uint64
	// size is the length of the value.
	size int
	// takenBy is the last hotRows.run that has taken the row.
	takenBy uint64
}

// slot returns the only row that can have the instance with a key. Keys tend to differ at the end, and a collision only
// costs time.
func (h *hotRows) slot(key string) *hotRow {
	n := len(key)
	hash := uint64(n)
	switch raw := unsafe.Slice(unsafe.StringData(key), n); { //nolint:gosec // it is only read
	case n >= 8:
		hash += binary.LittleEndian.Uint64(raw[n-8:]) + 31*binary.LittleEndian.Uint64(raw)
	case n >= 4:
		hash += uint64(binary.LittleEndian.Uint32(raw[n-4:]))<<24 + uint64(binary.LittleEndian.Uint32(raw))
	case n > 0:
		hash += uint64(key[0])<<8 + uint64(key[n/2])<<16 + uint64(key[n-1])<<24
	}
	return &h.rows[hash*0x9e3779b97f4a7c15>>(64-hotRowBits)]
}

// take returns the entry for the instance of s, if the row has it, and nobody else has an interest in it.
func (h *hotRows) take(row *hotRow, s *rkcyv1.Step) *entry {
	e := &row.entry
	if row.change == 0 || e.key != s.Key || !codec.SameText(row.concern, s.Concern) {
		return nil
	}
	if len(e.part.cancels.order) > 0 || !e.part.locks.IsFree(e.key) {
		return nil
	}
	value, ok := e.part.instances.GetChange(e.cached, row.change, e.stored.Version, row.size)
	if !ok {
		return nil
	}
	e.stored.Value, row.change, row.takenBy = value, 0, h.run
	return e
}

// put remembers an entry whose instance exists, and whose change is the last of its partition. The run must have no further
// use for it.
func (h *hotRows) put(e *entry) {
	row, size, version := e.hotRow, len(e.Current.Value), e.Current.Version
	kept := &row.entry
	switch {
	case e != kept && row.takenBy == h.run: // another entry of the run is in that memory
		return
	case e != kept || e.Moved || e.Calls != nil:
		h.fill(row, e)
	}
	row.change, row.size = kept.part.changes, size
	kept.stored.Value, kept.stored.Version = nil, version // the value would keep a block of the cache in memory
	kept.Change, kept.change, kept.changeBytes, kept.executed = nil, nil, 0, false
	kept.Hot = size <= maxHotBytes
	if !kept.Hot || !kept.AllKnown || kept.Decoded == nil {
		kept.Decoded, kept.AllKnown = nil, false
	}
}

// fill makes the entry of a row a new one for the instance of e, which may be that very entry.
func (h *hotRows) fill(row *hotRow, e *entry) {
	if row.entry.part == nil {
		h.used = append(h.used, row)
	}
	work := modelapi.Copy{Notes: row.entry.Notes[:0], Places: row.entry.Places[:0]}
	if e.Hot { // most other instances are not written again soon
		work.Decoded, work.AllKnown = e.Decoded, e.AllKnown
	}
	row.concern = e.first.Concern
	row.entry = entry{
		key: e.key, keyHash: e.keyHash, hotRow: row, part: e.part, write: true, cached: e.cached, Copy: work,
		hash: e.hash, // rows.reset still needs it to unlink the entry
	}
}

// isKept reports whether e is the memory of a hot row.
func (e *entry) isKept() bool { return e.hotRow != nil && e == &e.hotRow.entry }

// account reports that a run has handled n encoded bytes.
func (h *hotRows) account(n int) { h.accounted += n }

// beginRun is called when the last run has let go of its entries.
func (h *hotRows) beginRun() {
	h.run++
	if h.accounted > maxHotAccounted {
		h.clear()
	}
}

// clear forgets all instances. No run may be using one.
func (h *hotRows) clear() {
	for _, row := range h.used {
		*row = hotRow{}
	}
	h.used, h.accounted = h.used[:0], 0
}
