package pg

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/frontier"
	"github.com/rocketcycle/rocketcycle/internal/protocol/indextree"
	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// longRead prepares a transaction that reads a whole table, and pauses between its statements.
	longRead = `SELECT ` + exactValues +
		`, set_config('idle_in_transaction_session_timeout', '0', true), set_config('statement_timeout', '0', true)`
	// selectDuplicate finds two rows with the same unique value.
	selectDuplicate = `SELECT min(key), max(key) FROM pg_temp.rkcy_entry WHERE NOT stale GROUP BY value HAVING count(*) > 1 LIMIT 1`
	// selectDifferences selects the entries that only the rows have, or only the index, given a condition on the latter.
	// Stale entries come first, because they may occupy a unique value.
	selectDifferences = `SELECT count(*) OVER (), value, sort_key, key, bool_or(stale) FROM pg_temp.rkcy_entry
GROUP BY value, sort_key, key HAVING count(*) = 1 AND (bool_or(stale) OR %t) ORDER BY 5 DESC, 2, 3, 4`
	// selectAbsent returns those of the given columns that a table lacks.
	selectAbsent = `SELECT coalesce(array_agg(c), '{}') FROM unnest($2::text[]) AS c
WHERE NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass($1) AND attname = c AND NOT attisdropped)`
)

// Difference is an entry that an index lacks, or should not have.
type Difference struct {
	// Value and Order are as in IndexPosition, and Key is the key of the indexed instance.
	Value, Key string
	Order      []byte
	// Stale is true if the index has the entry.
	Stale bool
}

// CompareIndex compares an index with the indexed rows in one snapshot, which is at or past the given position. It
// passes the differences to fn in batches, with their total number. If the index cannot hold the rows, fn gets only the
// stale entries, and the error names a row.
func CompareIndex(ctx context.Context, t *Target, name string, at sink.Position, fn func(total int64, some []Difference) error) error {
	tbl, err := t.releases.own.tableOf(name)
	if err != nil {
		return err
	}
	index := tbl.mapping
	err = pgx.BeginTxFunc(ctx, t.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		work := &pgx.Batch{}
		work.Queue(longRead)
		work.Queue(createEntries)
		tbl.queueComplete(work)
		newTable(index.Index.Of).queueVisible(work)
		if err := tx.SendBatch(ctx, work).Close(); err != nil {
			return err
		}
		if err := cmp.Or(checkRows(ctx, tx, index.Index.Of, at), checkRows(ctx, tx, index, at)); err != nil {
			return err
		}
		violation, err := collectEntries(ctx, tx, index)
		if err != nil {
			return err
		}
		var total int64
		scan := func(row pgx.CollectableRow) (d Difference, _ error) {
			err := row.Scan(&total, &d.Value, &d.Order, &d.Key, &d.Stale)
			return d, err
		}
		err = inBatches(ctx, tx, fmt.Sprintf(selectDifferences, violation == nil), scan,
			func(some []Difference) error { return fn(total, some) })
		return cmp.Or(err, violation)
	})
	if err != nil {
		return loadError(name, err)
	}
	return nil
}

// collectEntries adds the entries that an index has, and those that it should have, to the temporary table. violation
// describes a row that the index cannot hold.
func collectEntries(ctx context.Context, tx pgx.Tx, index storage.Mapping) (violation, err error) {
	insert := func(rows indexedRows, stale bool) error {
		_, err := tx.Exec(ctx, insertEntries, rows.values, rows.orders, rows.keys, stale)
		return err
	}
	if err := scanInstances(ctx, tx, index.Index.Of, nil, func(keys []string, instances []proto.Message) error {
		var rows indexedRows
		for i, key := range keys {
			violation = cmp.Or(violation, rows.add(index, key, instances[i]))
		}
		return insert(rows, false)
	}); err != nil {
		return nil, err
	}
	if !index.Index.Unique() {
		type page struct {
			Key     string
			Content []byte
		}
		return violation, inBatches(ctx, tx, "SELECT value, entries FROM "+nameOf(index), pgx.RowToStructByPos[page],
			func(pages []page) error {
				var rows indexedRows
				for _, p := range pages {
					for e := range indextree.Entries(p.Content) {
						rows.values, rows.orders, rows.keys = append(rows.values, indextree.RootOf(p.Key)),
							append(rows.orders, e.Order), append(rows.keys, string(e.Key))
					}
				}
				return insert(rows, true)
			})
	}
	var one, other string
	if err := tx.QueryRow(ctx, selectDuplicate).Scan(&one, &other); err == nil {
		violation = ErrDuplicate(index, one, other)
	} else if !errors.Is(err, pgx.ErrNoRows) {
		return nil, err
	}
	_, err = tx.Exec(ctx, "INSERT INTO pg_temp.rkcy_entry SELECT value, '', owner, true FROM "+nameOf(index))
	return violation, err
}

// ErrDuplicate returns the error for two rows that have the same value in a unique field.
func ErrDuplicate(index storage.Mapping, one, other string) error {
	return txn.Errorf(errcode.FailedPrecondition, "table %s: %s must be unique, but rows %q and %q have the same value",
		index.Index.Of.Table, index.Index.Field, one, other)
}

// ScanRows passes the rows of a Concern to fn in batches, from one snapshot, and without their child rows. It works before
// the Concern's migrations have run: a missing table has no rows, and a missing column leaves its field unset.
func ScanRows(ctx context.Context, t *Target, concern string, fn func(keys []string, instances []proto.Message) error) error {
	tbl, err := t.releases.own.tableOf(concern)
	if err != nil {
		return err
	}
	var columns, absent []string
	for _, c := range tbl.mapping.Columns {
		columns = append(columns, c.Name)
	}
	err = t.Read(ctx, false, func(tx pgx.Tx) error {
		work := &pgx.Batch{}
		work.Queue(longRead)
		work.Queue(selectAbsent, nameOf(tbl.mapping), columns).QueryRow(func(row pgx.Row) error { return row.Scan(&absent) })
		if err := tx.SendBatch(ctx, work).Close(); err != nil || slices.Equal(absent, columns) {
			return err
		}
		return scanInstances(ctx, tx, tbl.mapping, absent, fn)
	})
	if err != nil {
		return loadError(concern, err)
	}
	return nil
}

// resetIndexes prepares the index tables for a new log, which starts with active indexes. If the old log has ever had an
// index that was not active, all must be backfilled again. So must one that this program lacks, because the new log will
// not maintain it. A backfill trusts the entries that it finds, so a table that awaits one is emptied.
func resetIndexes(ctx context.Context, tx pgx.Tx, mappings []storage.Mapping) error {
	var raw []byte
	var added bool
	const query = `SELECT (SELECT frontier FROM ` + positionTable + `), EXISTS (SELECT FROM ` + appliedOffsetTable +
		` WHERE partition = -1 AND next_offset = 1)`
	if err := tx.QueryRow(ctx, query).Scan(&raw, &added); err != nil {
		return err
	}
	f, err := frontier.Decode(raw)
	if err != nil {
		return err
	}
	kept := []string{} // a nil slice would be NULL
	for _, m := range mappings {
		if m.Index != nil && !added && f.IndexRevision() == 0 {
			kept = append(kept, m.Concern)
		}
	}
	work := &pgx.Batch{}
	work.Queue(passGuard)
	work.Queue(`DELETE FROM `+appliedOffsetTable+` WHERE partition = -1 AND concern <> ALL ($1::text[])`, kept)
	for _, m := range mappings {
		if m.Index != nil {
			work.Queue("DELETE FROM "+nameOf(m)+" WHERE NOT EXISTS ("+selectLayout+")", m.Concern)
		}
	}
	return tx.SendBatch(ctx, work).Close()
}
