package pg

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/protocol/indextree"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// The backfill of a secondary index collects its entries in a temporary table, so that PostgreSQL sorts and groups
// them, and memory does not limit the size of the indexed table.
const (
	createEntries = `CREATE TEMPORARY TABLE rkcy_entry (value text COLLATE "C", sort_key bytea, key text COLLATE "C", ` +
		`stale boolean) ON COMMIT DROP`
	insertEntries = `INSERT INTO pg_temp.rkcy_entry SELECT *, $4::boolean FROM unnest($1::text[], $2::bytea[], $3::text[])`
	// declareEntries selects the fields of listedRow, given the index's table.
	declareEntries = `DECLARE rkcy_entries NO SCROLL CURSOR FOR SELECT e.value, e.n, t.entries, e.sort_key, e.key FROM (
SELECT *, count(*) OVER (PARTITION BY value) AS n, row_number() OVER (PARTITION BY value ORDER BY sort_key, key) AS i
    FROM pg_temp.rkcy_entry
) AS e LEFT JOIN %s AS t ON e.i = 1 AND t.value COLLATE "C" = e.value ORDER BY e.value, e.i`
)

// listedRow is an entry of a list.
type listedRow struct {
	Root  string
	Count uint64
	// Stored is the content of the root, if the table has it and this is the list's first entry.
	Stored, Order []byte
	Key           string
}

// listFiller backfills the table of a secondary index.
type listFiller struct {
	tx    pgx.Tx
	table string
	// rows have been fetched, but not used yet.
	rows []listedRow
	// keys and contents are the pages that have yet to be inserted.
	keys     []string
	contents [][]byte
	// unvisited counts the pages that the table had before, and that no list has used yet.
	unvisited int
}

// buildLists backfills the table of a secondary index, and verifies the pages that the log has already written.
func buildLists(ctx context.Context, tx pgx.Tx, index storage.Mapping) error {
	f := &listFiller{tx: tx, table: quote(index.Table)}
	if _, err := tx.Exec(ctx, createEntries); err != nil {
		return err
	}
	if err := scanRows(ctx, tx, index, func(rows indexedRows) error {
		_, err := tx.Exec(ctx, insertEntries, rows.values, rows.orders, rows.keys, false)
		return err
	}); err != nil {
		return err
	}
	if err := tx.QueryRow(ctx, "SELECT count(*) FROM "+f.table).Scan(&f.unvisited); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, fmt.Sprintf(declareEntries, f.table)); err != nil {
		return err
	}
	mismatch := func(what string) error {
		return txn.Errorf(errcode.FailedPrecondition,
			"%s of index %s does not match the rows of table %s; restore the database from a backup, or drop the index",
			what, index.Concern, index.Index.Of.Table).With(errdetail.Constraint, index.Concern)
	}
	for {
		if err := f.fetch(ctx); err != nil {
			return err
		}
		if len(f.rows) == 0 {
			break
		}
		first := f.rows[0]
		err := f.fill(ctx, first)
		if errors.Is(err, indextree.ErrMismatch) {
			return mismatch(fmt.Sprintf("the list %q", first.Root))
		}
		if err != nil {
			return err
		}
	}
	if f.unvisited != 0 {
		return mismatch("a page")
	}
	if _, err := tx.Exec(ctx, "CLOSE rkcy_entries"); err != nil {
		return err
	}
	return f.flush(ctx)
}

// fetch leaves f.rows empty only after the last entry.
func (f *listFiller) fetch(ctx context.Context) error {
	if len(f.rows) > 0 {
		return nil
	}
	rows, err := f.tx.Query(ctx, fmt.Sprintf("FETCH %d FROM rkcy_entries", valuesAtOnce))
	if err == nil {
		f.rows, err = pgx.CollectRows(rows, pgx.RowToStructByPos[listedRow])
	}
	return err
}

// fill completes the list that begins with the given entry.
func (f *listFiller) fill(ctx context.Context, first listedRow) error {
	read := func(key string) (content []byte, err error) {
		if key == first.Root {
			content = first.Stored
		} else {
			err = f.tx.QueryRow(ctx, "SELECT (SELECT entries FROM "+f.table+" WHERE value = $1)", key).Scan(&content)
		}
		if content != nil {
			f.unvisited--
		}
		return content, err
	}
	next := func() (indextree.Entry, error) {
		if err := f.fetch(ctx); err != nil {
			return indextree.Entry{}, err
		}
		row := f.rows[0]
		f.rows = f.rows[1:]
		return indextree.Entry{Order: row.Order, Key: []byte(row.Key)}, nil
	}
	return indextree.List{Root: first.Root, Read: read}.Fill(first.Count, next, func(p indextree.Page) error {
		f.keys, f.contents = append(f.keys, p.Key), append(f.contents, p.Content)
		if len(f.keys) < valuesAtOnce {
			return nil
		}
		return f.flush(ctx)
	})
}

func (f *listFiller) flush(ctx context.Context) error {
	_, err := f.tx.Exec(ctx, fmt.Sprintf("INSERT INTO %s (value, entries, %s, %s) SELECT *, 1, now() FROM unnest($1::text[], $2::bytea[])",
		f.table, storage.VersionColumn, storage.TimeColumn), f.keys, f.contents)
	f.keys, f.contents = f.keys[:0], f.contents[:0]
	return err
}
