package pgwrite

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// DeferConstraints lets the rows of a transaction refer to each other in any order, as far as the
	// tables allow it.
	DeferConstraints = "SET CONSTRAINTS ALL DEFERRED"
	// MaxStatementBytes is the size of the rows at which a statement ends. A protocol message cannot
	// exceed 1 GiB, and both client and server hold it in memory.
	MaxStatementBytes = 16 << 20
)

// recordRemedy tells an operator how to continue after a change that no recorded model describes. Its release is usually a
// newer one, but after a restore it can be one that has run since the backup, and has been replaced.
const recordRemedy = `run "db migrate" or the storage workers of the release that has it`

// BatchChange is a change together with its partition.
type BatchChange struct {
	Partition storageapi.Partition
	Change    *rkcyv1.Change
	op        operation
}

// fail wraps err as a permanent error that fails the whole update. To blame only one row, use BatchChange.reject.
func (l BatchChange) fail(err error) error {
	return fmt.Errorf("%w: change of %s %q: %w", storageapi.ErrPermanent, l.Partition.Concern, l.Change.GetKey(), err)
}

// reject wraps err in ErrRejected, which blames this change alone. The change is then stored in the table of
// rejected rows, and the rest of the update is applied.
func (l BatchChange) reject(err error) error {
	return fmt.Errorf("%w: change of %s %q: %w", pgtable.ErrRejected, l.Partition.Concern, l.Change.GetKey(), err)
}

// LastChanges returns the last change of each instance, sorted by the given order of Concerns and
// then by key. All writers thus lock rows in the same order.
func LastChanges(s *pgtable.Set, batches []storageapi.Batch, order []string) (all []BatchChange, err error) {
	of, counts, total := map[string][]BatchChange{}, map[string]int{}, 0
	for _, b := range batches {
		counts[b.Partition.Concern] += len(b.Changes)
	}
	for _, b := range batches {
		name := b.Partition.Concern
		if s.Tables[name] == nil && slices.ContainsFunc(b.Changes, func(c *rkcyv1.Change) bool { return c.GetKey() != "" }) {
			return nil, fmt.Errorf("postgres: %w: %w", storageapi.ErrPermanent, cmp.Or(s.Conflicts[name],
				fmt.Errorf("no mapping for the Concern %q, neither in this program nor among %w; %s", name, pgtable.ErrModels,
					recordRemedy)))
		}
		changes := slices.Grow(of[name], counts[name]-len(of[name]))
		for _, c := range b.Changes {
			if c.GetKey() != "" {
				changes = append(changes, BatchChange{Partition: b.Partition, Change: c})
				total++
			}
		}
		of[name] = changes
	}
	all = make([]BatchChange, 0, total)
	for _, name := range order {
		all = appendLast(s.Tables[name], all, of[name])
	}
	return all, nil
}

// appendLast appends the last change of each key, combined with the earlier ones, sorted by key.
func appendLast(t *pgtable.Table, to, changes []BatchChange) []BatchChange {
	type place struct {
		key   string
		index int
	}
	places := make([]place, len(changes)) // cheaper to sort than the changes
	for i, l := range changes {
		places[i] = place{l.Change.GetKey(), i}
	}
	// The index keeps the changes of one key in the order of the log.
	slices.SortFunc(places, func(a, b place) int { return cmp.Or(strings.Compare(a.key, b.key), a.index-b.index) })
	for i, p := range places {
		l := changes[p.index]
		if i > 0 && places[i-1].key == p.key && !t.Mapping.InsertOnly { // there, each change is a row, even if a key is reused
			l.Change, to = combined(to[len(to)-1].Change, l.Change), to[:len(to)-1]
		}
		l.op = operationOf(t, l.Change)
		to = append(to, l)
	}
	return to
}

// ByConcern splits changes into runs that belong to the same Concern.
func ByConcern(changes []BatchChange) (runs [][]BatchChange) {
	for len(changes) > 0 {
		n := 1
		for n < len(changes) && changes[n].Partition.Concern == changes[0].Partition.Concern {
			n++
		}
		runs, changes = append(runs, changes[:n]), changes[n:]
	}
	return runs
}

// queueRows adds the statements that write changes, which must be in the order of LastChanges. The spares run
// before the first row is written.
func queueRows(s *pgtable.Set, work *pgx.Batch, changes []BatchChange, spares []spare) error {
	runs := ByConcern(changes)
	for _, run := range runs {
		// opClear is only the first half of a change, so it does not supersede a rejected one.
		if run[0].op != opClear {
			work.Queue(deleteRejected, run[0].Partition.Concern, storableKeys(run))
		}
	}
	queueClear(work, s.Tables, runs)
	for _, spare := range spares {
		spare.queue(work)
	}
	for _, run := range runs {
		if err := queueWrites(s.Tables[run[0].Partition.Concern], work, run); err != nil {
			return err
		}
	}
	// Deletes come last, because an update may remove the last reference to a row. They begin with the referring
	// tables.
	for _, run := range slices.Backward(runs) {
		queueDeletes(s.Tables[run[0].Partition.Concern], work, run)
	}
	return nil
}

// storableKeys returns the keys of changes, except for those that a text column cannot hold.
func storableKeys(changes []BatchChange) *pgtable.Array {
	keys := make([]string, 0, len(changes))
	for _, l := range changes {
		if pgtable.Storable(l.Change.GetKey()) {
			keys = append(keys, l.Change.GetKey())
		}
	}
	return pgtable.TextArray(keys)
}

// queueWrites adds the statements for the changes that leave a row in the table.
func queueWrites(t *pgtable.Table, work *pgx.Batch, changes []BatchChange) error {
	// New rows precede the updates, which may refer to them.
	for _, op := range [...]operation{opReplace, opOverwrite, opInsert, opReinsert, opUpsert} {
		if err := queueOperation(t, work, changes, op); err != nil {
			return err
		}
	}
	return nil
}

// queueOperation is like queueWrites, for the changes with one operation.
func queueOperation(t *pgtable.Table, work *pgx.Batch, changes []BatchChange, op operation) error {
	var rows *Rows
	e := encoder{table: t}
	for i, l := range changes {
		if l.op != op {
			continue
		}
		values, err := e.encode(l)
		if err != nil {
			return err
		}
		if rows == nil {
			rows = NewRows(t, len(changes)-i)
		}
		rows.Add(l, values)
		if rows.bytes >= MaxStatementBytes {
			queuePut(t, work, rows)
			rows = nil
		}
	}
	if rows != nil {
		queuePut(t, work, rows)
	}
	return nil
}

// queueDeletes adds the statements for the changes that delete an instance.
func queueDeletes(t *pgtable.Table, work *pgx.Batch, changes []BatchChange) {
	gone := keysOf(changes, opDelete)
	keys, some := t.KeyArgs(gone)
	if !some {
		return
	}
	t.QueueNoCascade(work, keys)
	work.Queue(t.DeleteRows, keys...)
	if t.Tracked() || t.Mapping.VersionColumns { // such a row can have an entry from before it had those columns
		work.Queue(deleteInstances, t.Mapping.Concern, gone)
	}
}

// queuePut adds the statements that write instances. They refer to rows until they have been sent.
func queuePut(t *pgtable.Table, work *pgx.Batch, rows *Rows) {
	QueueUpsert(t, work, rows)
	if t.Tracked() {
		queueInstances(t, work, rows)
	}
}

// QueueUpsert adds the statement that writes rows, if there are any.
func QueueUpsert(t *pgtable.Table, work *pgx.Batch, rows *Rows) {
	if len(rows.changes) == 0 {
		return
	}
	switch op, args := rows.changes[0].op, rows.args(); {
	case op == opUpsert && t.Merged.Load():
		work.Queue(t.MergeRows, args...)
	case op == opUpsert:
		work.Queue(t.UpsertRows, args...)
	case op == opInsert:
		work.Queue(t.InsertRows, args...)
	case op == opOverwrite:
		queueOverwrite(t, work, rows, args)
	default:
		queueReplace(t, work, rows, args)
	}
}
