package pgwrite

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// operation is the way in which a change affects the row with its key.
type operation int

const (
	// opUpsert updates the row, or inserts it if it is missing.
	opUpsert operation = iota
	// opInsert inserts a row, and fails if there is one.
	opInsert
	// opReplace deletes the row and inserts another, so that columns that the platform does not write start afresh,
	// and triggers and foreign keys see the deletion.
	opReplace
	// opOverwrite is like opReplace, but if instances refer to the old row, it keeps that row and resets all its
	// columns; see bisector.overwritePinned.
	opOverwrite
	// opReinsert deletes and inserts the row of an instance that has not been deleted; see bisector.tryVacating.
	opReinsert
	// opPartial updates the row, but keeps some of its columns. Only a BulkWriter uses it; see LargeRows.
	opPartial
	// opDelete deletes the row.
	opDelete
	// opClear deletes the row unless the row of another instance refers to it. It is the first half of opReplace.
	opClear
	// opNone leaves the row alone, because the instance was both created and deleted.
	opNone
)

// operationOf returns the operation for a change of one of the table's instances.
func operationOf(t *pgtable.Table, c *rkcyv1.Change) operation {
	origin := c.GetOrigin()
	if t.Mapping.Index != nil { // a backfill writes rows of which the log knows nothing
		origin = rkcyv1.Origin_ORIGIN_UNSPECIFIED
	} else if t.Mapping.InsertOnly {
		origin = rkcyv1.Origin_ORIGIN_CREATED
	}
	if origin == rkcyv1.Origin_ORIGIN_CREATED && !t.Mapping.Existing { // see AllowReplay
		origin = rkcyv1.Origin_ORIGIN_UNSPECIFIED
	}
	switch deleted := c.GetAfter().GetVersion() == 0; {
	// The instance never had a row. If one has this key, it is another program's.
	case deleted && origin == rkcyv1.Origin_ORIGIN_CREATED:
		return opNone
	case deleted:
		return opDelete
	case origin == rkcyv1.Origin_ORIGIN_CREATED:
		return opInsert
	case origin == rkcyv1.Origin_ORIGIN_REPLACED:
		return opReplace
	}
	return opUpsert
}

// writes reports whether the operation leaves a row with the values of its change.
func (op operation) writes() bool { return op < opDelete }

func isReplace(l BatchChange) bool { return l.op == opReplace }

// combined returns a change that has the effect of two consecutive changes of one key.
func combined(earlier, later *rkcyv1.Change) *rkcyv1.Change {
	if origin := logrecord.CombinedOrigin(earlier.GetOrigin(),
		logrecord.Interrupts(earlier) || logrecord.Interrupts(later)); origin != later.GetOrigin() {
		later = proto.CloneOf(later)
		later.Origin = origin
	}
	return later
}

// AllowReplay lets the changes that create an instance overwrite a row that the platform has written for the same
// key. A database that has lost its position has such rows, and gets the whole log again. They are recognized by their
// versions. In a table that the platform has created, the write guard admits no other rows.
func AllowReplay(ctx context.Context, s *pgtable.Set, db pgtable.Querier, changes []BatchChange) error {
	for _, run := range ByConcern(changes) {
		name, keys := run[0].Partition.Concern, slices.DeleteFunc(keysOf(run, opInsert), func(key string) bool {
			return !pgtable.Storable(key)
		})
		if len(keys) == 0 {
			continue
		}
		work, written := &pgx.Batch{}, map[string]bool{}
		work.Queue(selectInstanceKeys, name, keys).Query(collectKeys(written))
		if t := s.Tables[name]; t.Mapping.VersionColumns {
			args, _ := t.KeyArgs(keys)
			work.Queue(t.SelectKeys+" AND "+rkcyimpl.VersionColumn+" IS NOT NULL", args...).Query(collectKeys(written))
		}
		if err := db.SendBatch(ctx, work).Close(); err != nil {
			return err
		}
		for i, l := range run {
			if l.op == opInsert && written[l.Change.GetKey()] {
				run[i].op = opUpsert
			}
		}
	}
	return nil
}

// keysOf returns the keys of the changes that have one of the given operations.
func keysOf(changes []BatchChange, ops ...operation) (keys []string) {
	for _, l := range changes {
		if slices.Contains(ops, l.op) {
			keys = append(keys, l.Change.GetKey())
		}
	}
	return keys
}

// queueClear adds the statements that delete, ahead of all writes, the rows of deleted and replaced instances to which
// no row of another instance refers. That frees their keys and unique values. runs is a result of ByConcern.
func queueClear(work *pgx.Batch, tables map[string]*pgtable.Table, runs [][]BatchChange) {
	for _, run := range slices.Backward(runs) {
		t := tables[run[0].Partition.Concern]
		keys, some := t.KeyArgs(keysOf(run, opDelete, opReplace, opOverwrite, opClear))
		if !some {
			continue
		}
		t.QueueVisible(work) // DELETE would skip a hidden row
		statement := fmt.Sprintf("DELETE FROM %s AS p WHERE %s", pgtable.NameOf(t.Mapping), t.Where(1))
		for _, k := range t.Referrers() {
			if k.Managed {
				statement += " AND NOT EXISTS (" + k.Referring() + ")"
			}
		}
		work.Queue(statement, keys...)
	}
}

// inheritanceProblem explains why the row of a new instance does not replace that of a deleted one.
const inheritanceProblem = "the instance was deleted and created again, " +
	"but rows of other programs may still refer to the old row; delete those rows"

// queueReplace adds the statements that replace rows which other instances may refer to, so that queueClear may have
// left them. It deletes and inserts in one statement, which satisfies a foreign key with NO ACTION. args holds the
// parameters of t.InsertRows.
func queueReplace(t *pgtable.Table, work *pgx.Batch, rows *Rows, args []any) {
	keys, some := t.KeyArgs(rows.keys())
	managed := slices.ContainsFunc(t.Referrers(), func(k pgtable.ForeignKey) bool { return k.Managed })
	// An ON DELETE action would run at the end of the statement, and so also affect the new rows. With such a foreign
	// key, the insertion fails if an old row is left, and the bisector then uses opOverwrite.
	if !some || rows.changes[0].op == opReplace && !managed || slices.ContainsFunc(t.Referrers(), pgtable.ForeignKey.Pins) {
		work.Queue(t.InsertRows, args...)
		return
	}
	for _, k := range t.Referrers() {
		if !k.Managed && k.Action == pgtable.NoAction && rows.changes[0].op != opReinsert {
			queueNoInheritance(t, work, k, keys)
		}
	}
	// The condition makes the deletion run first.
	work.Queue(fmt.Sprintf("WITH rkcy_old AS (DELETE FROM %s WHERE %s RETURNING 1) %s WHERE (SELECT count(*) FROM rkcy_old) >= 0",
		pgtable.NameOf(t.Mapping), t.Where(len(args)+1), t.InsertRows), append(args, keys...)...)
}

// queueOverwrite adds the statements that insert rows, or give all columns of an old row the values that a new one
// would have. args holds the parameters of t.InsertRows.
func queueOverwrite(t *pgtable.Table, work *pgx.Batch, rows *Rows, args []any) {
	keys, some := t.KeyArgs(rows.keys())
	key := pgtable.ColumnNames(t.Mapping.KeyColumns())
	var set []string
	for i, k := range t.Referrers() {
		if some && (!k.Managed || k.Hidden) {
			queueNoInheritance(t, work, k, keys)
		}
		if i > 0 { // all have the same referenced table
			continue
		}
		for _, name := range k.Stored {
			switch {
			case slices.Contains(key, name):
			// An UPDATE can set a GENERATED ALWAYS identity column only to DEFAULT.
			case slices.Contains(k.Numbered, name):
				set = append(set, pgtable.Quote(name)+" = DEFAULT")
			default:
				set = append(set, pgtable.Quote(name)+" = EXCLUDED."+pgtable.Quote(name))
			}
		}
	}
	if len(set) == 0 {
		work.Queue(t.UpsertRows, args...)
		return
	}
	work.Queue(fmt.Sprintf("%s ON CONFLICT (%s) DO UPDATE SET %s", t.InsertRows, pgtable.ColumnList("", key),
		strings.Join(set, ", ")), args...)
}

// queueNoInheritance adds a statement that fails if k may refer to one of the given rows. keys is a result of KeyArgs.
func queueNoInheritance(t *pgtable.Table, work *pgx.Batch, k pgtable.ForeignKey, keys []any) {
	condition := "true"
	// If the role cannot see all referring rows, any of them may refer to these.
	if k.Readable {
		condition = "EXISTS (" + k.Referring() + ")"
	}
	t.QueueUnreferenced(work, k, condition, keys, inheritanceProblem)
}
