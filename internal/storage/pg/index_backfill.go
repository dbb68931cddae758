package pg

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// fillStep is the number of rows that one transaction of a backfill reads, or of entries that it writes.
	fillStep = 10_000
	// smallTable is the largest number of rows that a process indexes while it starts.
	smallTable = 50_000
	// fillLogInterval is the time between the log lines of a backfill.
	fillLogInterval = 10 * time.Second

	// insertMark is formatted with the index's table. Any entries that it has are from the log, so they set "changed".
	// An update that began before the mark existed has not set that column, and its entries are invisible until it
	// commits. lockPosition waits for it, because every update writes the position first.
	insertMark = `INSERT INTO ` + pgtable.IndexTable + ` (name, concern, layout, state, total, cursor, changed)
VALUES ($1, $2, $3, $4, $5, '', EXISTS (SELECT FROM %s)) ON CONFLICT DO NOTHING`
	lockPosition = `SELECT FROM ` + pgtable.PositionTable + ` FOR SHARE`
	lockFill     = `SELECT cursor, changed, done, total FROM ` + pgtable.IndexTable + ` WHERE name = $1 AND state = 'filling' FOR UPDATE`
	saveFill     = `UPDATE ` + pgtable.IndexTable + ` SET cursor = $2, done = $3, total = $4, state = $5 WHERE name = $1`
	// useIndexes keeps a step from reading a whole table. The planner has no statistics of one that was just filled.
	useIndexes = `SELECT ` + pgtable.NoSeqScan + `, set_config('enable_bitmapscan', 'off', true)`

	// notAllowed is the SQLSTATE for insufficient_privilege.
	notAllowed = "42501"
)

// CompleteValues backfills the table of each index Concern from the indexed Concern's rows, unless that has been done. An
// index table cannot be read until then. If two rows have the same unique value, or a sort key is too long, the error says
// so. If onlySmall is true, it skips the indexes of large tables.
//
// Changes that were committed before an index existed do not update it, so they must be in the
// rows before the backfill. The caller must therefore pass a position at which the database had caught up with
// the log. If the database is no longer at or past that position, the error wraps storageapi.ErrStale.
//
// indexes may give the states of the indexes. One that was added later gets all its entries from the log, so its table is
// only marked. Any other one is skipped unless it is active, because its pages need not agree with the rows.
func (t *Target) CompleteValues(ctx context.Context, at storageapi.Position, onlySmall bool, indexes ...*rkcyv1.IndexState) error {
	states := map[string]*rkcyv1.IndexState{}
	for _, x := range indexes {
		states[x.GetName()] = x
	}
	for _, m := range t.cfg.Mappings {
		if m.Index == nil || m.Index.Retired {
			continue
		}
		mark, err := pgtable.ReadMark(t.pool.QueryRow(ctx, pgtable.SelectMark, m.Concern), m)
		switch x := states[m.Concern]; {
		case err != nil || mark.Filled():
		case x.GetAdded():
			err = t.addMark(ctx, m, storageapi.IndexIncomplete, 0)
		case x == nil || x.GetPhase() == rkcyv1.IndexState_PHASE_ACTIVE:
			err = t.backfill(ctx, m, at, onlySmall)
		}
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == notAllowed {
			return txn.Errorf(errcode.Unauthenticated, "only the role of the storage workers can backfill the index %s: %w", m.Concern, err)
		}
		if _, ok := errors.AsType[*txn.Error](err); ok {
			return err
		}
		if err != nil {
			return pgclient.SchemaError(err)
		}
	}
	return nil
}

// addMark gives an index its first mark, unless it has one.
func (t *Target) addMark(ctx context.Context, index rkcyimpl.Mapping, state string, total int64) error {
	return t.transact(ctx, func(tx pgx.Tx) error {
		work := &pgx.Batch{}
		work.Queue(lockPosition)
		work.Queue(fmt.Sprintf(insertMark, pgtable.NameOf(index)), index.Concern, index.Index.Of.Concern,
			pgtable.LayoutHash(index), state, total)
		return tx.SendBatch(ctx, work).Close()
	})
}

// backfill fills an index table in steps, each of which saves its progress. Several processes can take turns.
func (t *Target) backfill(ctx context.Context, index rkcyimpl.Mapping, at storageapi.Position, onlySmall bool) error {
	var rows int64
	source := pgtable.NameOf(index.Index.Of)
	// The planner's estimate is missing or too low for a table that was just loaded, and a full count would be slow.
	// The limited count is enough to tell whether the table is small.
	estimate := fmt.Sprintf(`SELECT greatest((SELECT count(*) FROM (SELECT FROM %s LIMIT %d) AS first), reltuples::bigint)
FROM pg_class WHERE oid = to_regclass($1)`, source, smallTable+1)
	if err := t.pool.QueryRow(ctx, estimate, source).Scan(&rows); err != nil || onlySmall && rows > smallTable {
		return err
	}
	if err := t.addMark(ctx, index, storageapi.IndexFilling, rows); err != nil {
		return err
	}
	for logged := time.Now(); ; {
		f := &fill{index: index}
		err := t.transact(ctx, func(tx pgx.Tx) error { return f.run(ctx, tx, at) })
		if _, coded := errors.AsType[*txn.Error](err); coded && txn.CodeOf(err) != errcode.Unavailable {
			// The operator may correct a row that has been read already.
			return errors.Join(err, t.transact(ctx, func(tx pgx.Tx) error { return f.undo(ctx, tx) }))
		}
		if err != nil || f.ended {
			return err
		}
		if time.Since(logged) >= fillLogInterval {
			logged = time.Now()
			t.cfg.Logger.Info("backfilling an index", "index", index.Concern, "done", f.done, "total", f.total)
		}
	}
}

// fill is one transaction of a backfill. A backfill first reads the rows in the order of their keys. It reserves unique
// values at once, and collects the entries of a secondary index in entryTable. It then turns those into lists.
//
// The steps need no common snapshot, because a transaction that changes an indexed field must load the entry, which fails
// until the backfill has ended.
type fill struct {
	index rkcyimpl.Mapping
	// The next fields are the columns of the index's mark. done counts each row when it is read, and again when it is listed.
	cursor      *string
	changed     bool
	done, total int64
	// ended is set if nothing is left to do.
	ended bool
}

func (f *fill) lock(ctx context.Context, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, setWriterSession, transactionTimeout(ctx)); err != nil {
		return err
	}
	err := tx.QueryRow(ctx, lockFill, f.index.Concern).Scan(&f.cursor, &f.changed, &f.done, &f.total)
	if errors.Is(err, pgx.ErrNoRows) { // another process was faster
		f.ended = true
		return nil
	}
	return err
}

func (f *fill) run(ctx context.Context, tx pgx.Tx, at storageapi.Position) error {
	if err := f.lock(ctx, tx); err != nil || f.ended {
		return err
	}
	if err := checkRows(ctx, tx, f.index.Index.Of, at); err != nil {
		return err
	}
	work := &pgx.Batch{}
	work.Queue(useIndexes)
	pgtable.New(f.index.Index.Of).QueueVisible(work)
	// If the log writes entries, then another database was backfilled first, and the rows do change. This transaction
	// then does everything, while its lock holds back those changes.
	if f.changed {
		// Earlier steps have read rows that may have changed since.
		f.cursor, f.done = new(""), 0
		work.Queue(deleteEntries, f.index.Concern)
	}
	err := tx.SendBatch(ctx, work).Close()
	if err == nil {
		err = f.step(ctx, tx)
	}
	for err == nil && f.changed && !f.ended {
		err = f.step(ctx, tx)
	}
	if err != nil {
		return err
	}
	state := storageapi.IndexFilling
	if f.ended { // the storage worker knows whether the log still maintains the index, and so marks it as complete
		state = storageapi.IndexIncomplete
	}
	_, err = tx.Exec(ctx, saveFill, f.index.Concern, f.cursor, f.done, f.total, state)
	return err
}

func (f *fill) step(ctx context.Context, tx pgx.Tx) error {
	if f.cursor != nil {
		return f.readRows(ctx, tx)
	}
	listed, err := buildLists(ctx, tx, f.index, f.changed)
	f.done += listed
	// With changed set, buildLists has taken all entries. A second call would find no list for the pages, and report a
	// mismatch.
	f.ended = listed == 0 || f.changed
	return err
}

// readRows indexes the rows that follow the cursor.
func (f *fill) readRows(ctx context.Context, tx pgx.Tx) error {
	source := f.index.Index.Of
	query, args := selectAfter(source, *f.cursor)
	found, _ := tx.Query(ctx, query, args...) // CollectRows returns the error
	rows, err := pgx.CollectRows(found, pgx.CollectableRow.Values)
	if err != nil {
		return err
	}
	keys, instances, err := decodeRows(source, rows)
	if err != nil {
		return err
	}
	var batch indexedRows
	for i, key := range keys {
		if err := batch.add(f.index, key, instances[i]); err != nil {
			return err
		}
	}
	// A short batch is the last one.
	f.cursor = nil
	if len(keys) == fillStep {
		f.cursor = &keys[len(keys)-1]
	}
	f.done += int64(len(keys))
	if f.index.Index.Unique() {
		f.ended = f.cursor == nil
		return addValues(ctx, tx, f.index, batch.values, batch.keys)
	}
	// Each entry is counted again when its list is built.
	f.total += int64(len(batch.keys))
	_, err = tx.Exec(ctx, stageEntries, f.index.Concern, batch.values, batch.orders, batch.keys)
	return err
}

// selectAfter returns the query for the next fillStep rows after a key, in the order of the primary key. If the key is
// empty, it selects the first ones.
func selectAfter(m rkcyimpl.Mapping, key string) (query string, args []any) {
	var columns, values []string
	for i, c := range m.KeyColumns() {
		columns = append(columns, "t."+pgtable.Quote(c.Name)) // the name alone would mean the output column, which may be text
		values = append(values, pgtable.WriteAs(c, fmt.Sprintf("$%d::text", i+1)))
	}
	query = selectColumns(m, nil)
	if key != "" {
		query += fmt.Sprintf(" WHERE (%s) > (%s)", strings.Join(columns, ", "), strings.Join(values, ", "))
		parts, _ := pgtable.New(m).Split(key) // it is the key of a row
		for _, part := range parts {
			args = append(args, part)
		}
	}
	return fmt.Sprintf("%s ORDER BY %s LIMIT %d", query, strings.Join(columns, ", "), fillStep), args
}

// undo discards the progress of a backfill, unless the table also has entries from the log.
func (f *fill) undo(ctx context.Context, tx pgx.Tx) error {
	if err := f.lock(ctx, tx); err != nil || f.ended || f.changed {
		return err
	}
	work := &pgx.Batch{}
	work.Queue("DELETE FROM " + pgtable.NameOf(f.index))
	work.Queue(deleteEntries, f.index.Concern)
	work.Queue(deleteMark, f.index.Concern)
	return tx.SendBatch(ctx, work).Close()
}

func addValues(ctx context.Context, tx pgx.Tx, index rkcyimpl.Mapping, values, owners []string) error {
	table := pgtable.Quote(index.Table)
	_, err := tx.Exec(ctx, fmt.Sprintf(
		`INSERT INTO %s (value, owner, %s, %s) SELECT u.value, u.owner, 1, now() FROM unnest($1::text[], $2::text[]) AS u(value, owner)
ON CONFLICT (value) DO NOTHING`, table, rkcyimpl.VersionColumn, rkcyimpl.TimeColumn), values, owners)
	if err != nil {
		return err
	}
	// A conflict is harmless if the log has written the same owner. Any other owner is a duplicate, whether it is from
	// this batch or an earlier one.
	var value, one, other string
	err = tx.QueryRow(ctx, fmt.Sprintf(`SELECT u.value, t.owner, u.owner FROM unnest($1::text[], $2::text[]) AS u(value, owner)
JOIN %s AS t USING (value) WHERE t.owner <> u.owner ORDER BY 1, 2, 3 LIMIT 1`, table), values, owners).Scan(&value, &one, &other)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}
	return txn.Errorf(errcode.Internal, "table %s: %s must be unique, but %w; change one of them",
		index.Index.Of.Table, index.Index.Field, fmt.Errorf("rows %q and %q both have the value %q", one, other, value))
}
