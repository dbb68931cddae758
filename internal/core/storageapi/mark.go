package storageapi

import (
	"maps"
	"slices"
)

// Values of IndexMark.State. It is empty before a backfill has begun.
const (
	// IndexFilling means that a backfill is in progress, so the entries cannot be loaded.
	IndexFilling = "filling"
	// IndexIncomplete means that entries may be missing or left over, because the log has not maintained the index.
	IndexIncomplete = "incomplete"
	// IndexComplete means that the log has maintained the index since it last agreed with the rows.
	IndexComplete = "complete"
)

// IndexMark is what a database knows about one of its indexes. See docs/design/indexes.md#the-completeness-mark.
type IndexMark struct {
	State string `json:"state"`
	// Stale is set if rows may have changed outside the log, and no rebuild has begun since.
	Stale bool `json:"stale,omitempty"`
	// Revision is the index revision at which State was last known.
	Revision uint64 `json:"revision"`
	// Compared is the number of the last cut at which a build has found no difference in this database.
	Compared uint64 `json:"compared,omitempty"`
	// Done and Total are the progress of a backfill. Total is an estimate.
	Done  int64 `json:"-"`
	Total int64 `json:"-"`
}

// Filled reports whether the index needs no backfill.
func (m IndexMark) Filled() bool { return m.State == IndexIncomplete || m.State == IndexComplete }

// Complete reports whether the index agrees with the rows.
func (m IndexMark) Complete() bool { return m.State == IndexComplete && !m.Stale }

// IndexPhases is what the log says about the indexes at the position to which an update leads.
type IndexPhases struct {
	// Revision is the index revision of the platform topic, as far as the writer has read it.
	Revision uint64
	// Reported is the highest index revision in the workers' reports.
	Reported uint64
	// Complete has the indexes that are active at Revision, and whose builds ended before the position. Each value is the
	// number of the cut at which the build ended, or 0 if there was none.
	Complete map[string]uint64
	// Deleted lists the deleted indexes, whose changes the update leaves out.
	Deleted []string
}

// Advance returns the marks that a database has after the update.
func (p *IndexPhases) Advance(marks map[string]IndexMark) map[string]IndexMark {
	marks = maps.Clone(marks)
	for name, m := range marks {
		built, complete := p.Complete[name]
		// A higher revision in the mark belongs to a build of which the writer has yet to hear.
		if m.Filled() && complete && m.Revision <= p.Revision {
			m.State, m.Revision = IndexComplete, p.Revision
			// The log has the entries of a build, but not the rows from which it derived them. If it read another database,
			// those may have been edited.
			m.Stale = m.Stale || m.Compared < built
		}
		// Workers stop maintaining an index only after they have reported the revision that closes it.
		mayBeClosed := m.Revision < p.Reported
		if m.State == IndexComplete && (mayBeClosed || slices.Contains(p.Deleted, name)) {
			m.State = IndexIncomplete
		}
		marks[name] = m
	}
	return marks
}
