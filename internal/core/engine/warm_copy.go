package engine

import (
	"fmt"
	"hash/crc32"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// WarmCopy is a standby's copy of a partition that another worker owns: a Restorer that keeps reading the state
// and storage partitions. See docs/design/takeover.md#warm-copies.
//
// Each instance in the copy has the state of its last change among the records read, or the state of its row. The
// copy serves nothing. A takeover reads the remaining records, which brings every instance up to date.
//
// After the first error the copy is invalid, and must be discarded. A WarmCopy is not safe for concurrent use.
type WarmCopy struct {
	r *Restorer
	// state and storage are the positions in the partition's two logs.
	state, storage logCursor
	// err is the reason why the copy is invalid, or nil.
	err error
}

// logCursor is the position of a reader in a partition.
type logCursor struct {
	// next is the offset of the next record.
	next int64
	// started is set once a record has been read.
	started bool
	// checksum identifies the last record that was read.
	checksum uint32
}

func checksumOf(rec *logrecord.Record) uint32 {
	return crc32.Update(uint32(rec.Sequence), crc32.IEEETable, rec.Value)
}

// advance moves the cursor past a record. It returns an error if the log has been rewound.
func (c *logCursor) advance(rec *logrecord.Record) error {
	if rec.Offset < c.next {
		return fmt.Errorf("%s[%d] has gone back from offset %d to %d", rec.Topic, rec.Partition, c.next, rec.Offset)
	}
	c.next = rec.Next()
	if c.next > rec.Offset { // the last message of an aggregated record, which is the one that catchUp compares
		c.started, c.checksum = true, checksumOf(rec)
	}
	return nil
}

// NewWarmCopy returns an empty copy of a process partition of c, which must not be retired. The copy starts at the
// beginning of the state partition, and at the primary target's applied offset in the storage partition.
func NewWarmCopy(tp logrecord.TopicPartition, c *Concern, applied logrecord.AppliedOffset) *WarmCopy {
	return &WarmCopy{r: newRestorer(newPartition(tp, c), applied.Number), storage: logCursor{next: applied.Next}}
}

// Err returns the reason why the copy is invalid, or nil.
func (w *WarmCopy) Err() error { return w.err }

// check invalidates the copy if err is not nil, and returns w.Err.
func (w *WarmCopy) check(err error) error {
	if w.err == nil {
		w.err = err
	}
	return w.err
}

// Offsets returns the offsets of the next state record and the next storage record.
func (w *WarmCopy) Offsets() (state, storage int64) { return w.state.next, w.storage.next }

// Changes returns the sequence number of the last change in the copy.
func (w *WarmCopy) Changes() uint64 { return w.r.Changes() }

// Lag returns the number of changes that the last checkpoint has and the copy lacks.
func (w *WarmCopy) Lag() uint64 {
	return max(w.r.checkpoint.Changes, w.r.p.instances.Applied(), w.Changes()) - w.Changes()
}

// AddState applies the next record of the state partition. Records may be missing if a later snapshot replaces
// them; see Restorer.CheckState.
func (w *WarmCopy) AddState(rec logrecord.Record) error {
	if err := w.check(w.state.advance(&rec)); err != nil {
		return err
	}
	return w.check(w.r.AddState(rec))
}

// AddChange applies the next record of the storage partition.
func (w *WarmCopy) AddChange(rec logrecord.Record) error {
	// Unlike state records, changes are not replaced by a snapshot. The copy could keep an instance that one of them
	// has changed.
	if rec.Offset > w.storage.next {
		return w.check(fmt.Errorf("%s[%d]: offsets %d to %d were deleted before they were read",
			rec.Topic, rec.Partition, w.storage.next, rec.Offset-1))
	}
	if err := w.check(w.storage.advance(&rec)); err != nil {
		return err
	}
	return w.check(w.r.AddChange(rec))
}

// Advance records the primary target's applied offset. The instances that the database has can then be evicted.
func (w *WarmCopy) Advance(applied logrecord.AppliedOffset) error {
	p := w.r.p
	// The copy has read past that offset without finding the change, so it has read another log than the database has.
	if applied.Next < w.storage.next && applied.Number > p.changes {
		return w.check(fmt.Errorf("the database has change %d before offset %d, but the copy has only change %d before offset %d",
			applied.Number, applied.Next, p.changes, w.storage.next))
	}
	p.instances.Advance(applied.Number)
	p.timers.Flushed(applied.Number)
	p.keys.completed.Evict(applied.Number, never, 0) // a standby serves no retries, so it keeps only what the database lacks
	return w.err
}

// Trim evicts the instances that the database has, until those that remain take at most limit bytes. It always drops
// the deleted ones. Unflushed changes are not counted.
func (w *WarmCopy) Trim(limit int64) { w.r.p.instances.Trim(limit) }

// DropUnused is cache.Table.DropUnused.
func (w *WarmCopy) DropUnused(bytes int64) (freed int64) { return w.r.p.instances.DropUnused(bytes) }

// DropPreloaded is cache.Table.DropPreloaded.
func (w *WarmCopy) DropPreloaded() { w.r.p.instances.DropPreloaded() }

// Size returns the number of instances, the memory that the copy uses, and the part of it that Trim cannot free.
func (w *WarmCopy) Size() (instances int, bytes, pinnedBytes int64) {
	p := w.r.p
	bytes, pinnedBytes = p.instances.Size()
	others := p.keys.completed.Bytes() + p.timers.UnflushedBytes()
	return p.instances.Len(), bytes + others, pinnedBytes + others
}

// View returns the view of the copy's instances. It remains the partition's view after a takeover, and must not
// serve reads before that.
func (w *WarmCopy) View() *cache.View { return w.r.p.instances.View() }

// Preload is like Engine.Preload, but evicts nothing. The rows may take up to room bytes.
func (w *WarmCopy) Preload(offers []Offer, room int64) (full bool) {
	for _, o := range offers {
		room -= cache.SizeOf(o.Key, o.Instance)
		if room < 0 {
			return true
		}
		// The row may be for an earlier copy, or older than a change that was evicted during the read.
		if o.View == w.View() && o.View.StillMissing(o.Key, o.Version) {
			w.r.p.instances.Preload(o.Key, o.Instance)
		}
	}
	return false
}

// ReadRange calls fn for each record of a partition in a range of offsets that still exists.
type ReadRange func(from, end int64, fn func(logrecord.Record) error) error

// CatchUpState reads the state partition up to the offset end, for a takeover.
func (w *WarmCopy) CatchUpState(end int64, read ReadRange) error {
	return w.catchUp(w.state, w.r.p.concern.Topics.State, end, read, w.AddState)
}

// CatchUpChanges reads the storage partition up to the offset end, for a takeover.
func (w *WarmCopy) CatchUpChanges(end int64, read ReadRange) error {
	return w.catchUp(w.storage, w.r.p.concern.Topics.Storage, end, read, w.AddChange)
}

// catchUp passes the records between a cursor and the offset end to add. It first reads the cursor's last record
// again. If that has changed, the log was truncated or recreated, and the copy has records that no longer exist.
func (w *WarmCopy) catchUp(c logCursor, topic string, end int64, read ReadRange, add func(logrecord.Record) error) error {
	partition := w.r.p.tp.Partition
	switch {
	case w.err != nil:
		return w.err
	case end < c.next:
		return w.check(fmt.Errorf("%s[%d] ends at offset %d, but had reached %d", topic, partition, end, c.next))
	case !c.started: // there is no earlier record to compare
		return read(c.next, end, add)
	}
	last := c.next - 1
	return read(last, end, func(rec logrecord.Record) error {
		switch {
		case rec.Offset != last:
			return add(rec)
		case rec.Next() > last && checksumOf(&rec) != c.checksum:
			// Of an aggregated record, only the last message has the checksum.
			return w.check(fmt.Errorf("%s[%d] has another record at offset %d than before", topic, partition, last))
		}
		return nil
	})
}

// Restorer returns the restorer with which to take the partition over. The records must still be passed to w.
func (w *WarmCopy) Restorer() *Restorer { return w.r }
