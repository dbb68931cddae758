package pg

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// The backfill of a secondary index collects its entries in entryTable, so that PostgreSQL sorts and groups them, and
// memory does not limit the size of the indexed table.
const (
	stageEntries = `INSERT INTO ` + entryTable + ` SELECT $1, true, * FROM unnest($2::text[], $3::bytea[], $4::text[])`
	// selectLastList returns the list that has the entry of rank $2, or else the last list.
	selectLastList = `SELECT max(value) FROM (SELECT value FROM ` + entryTable +
		` WHERE name = $1 AND missing ORDER BY value LIMIT $2) AS e`
	stagedUpTo = ` FROM ` + entryTable + ` WHERE name = $1 AND missing AND value <= $2`
	// declareEntries selects the fields of listedRow, given the index's table. Each entry carries the length of its
	// list, which List.Fill needs in advance. If $3 is true, the first one also carries the stored root, which saves a
	// query per list.
	declareEntries = `DECLARE rkcy_entries NO SCROLL CURSOR FOR SELECT e.value, e.n,
    CASE WHEN e.i = 1 AND $3 THEN (SELECT entries FROM %s AS t WHERE t.value = e.value) END, e.sort_key, e.key FROM (
SELECT *, count(*) OVER (PARTITION BY value) AS n, row_number() OVER (PARTITION BY value ORDER BY sort_key, key) AS i` + stagedUpTo + `
) AS e ORDER BY e.value, e.i`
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

// buildLists turns about fillStep staged entries into whole lists, and returns their number. If all is true, it takes all
// entries, and also verifies the pages that the table has already.
func buildLists(ctx context.Context, tx pgx.Tx, index rkcyimpl.Mapping, all bool) (listed int64, err error) {
	f := &listFiller{tx: tx, table: pgtable.Quote(index.Table)}
	limit := int64(fillStep)
	work := &pgx.Batch{}
	work.Queue("SET LOCAL statement_timeout = 0") // a single list can have millions of entries
	if all {
		limit = math.MaxInt64
		work.Queue("SELECT count(*) FROM " + f.table).QueryRow(func(row pgx.Row) error { return row.Scan(&f.unvisited) })
	}
	// A step ends with a whole list, because the shape of a tree depends on all its entries. last is nil if none are
	// left, and the statements below then match nothing.
	var last *string
	work.Queue(selectLastList, index.Concern, limit).QueryRow(func(row pgx.Row) error { return row.Scan(&last) })
	if err := tx.SendBatch(ctx, work).Close(); err != nil {
		return 0, err
	}
	if _, err := tx.Exec(ctx, fmt.Sprintf(declareEntries, f.table), index.Concern, last, all); err != nil {
		return 0, err
	}
	if err := f.fillAll(ctx, index); err != nil {
		return 0, err
	}
	tag, err := tx.Exec(ctx, "DELETE"+stagedUpTo, index.Concern, last)
	return tag.RowsAffected(), err
}

// fillAll completes the lists of the cursor's entries.
func (f *listFiller) fillAll(ctx context.Context, index rkcyimpl.Mapping) error {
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
	// The log has written a page that belongs to none of the lists that the rows call for.
	if f.unvisited != 0 {
		return mismatch("a page")
	}
	if _, err := f.tx.Exec(ctx, "CLOSE rkcy_entries"); err != nil {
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
			// The outer SELECT turns a missing page into NULL, which is what List.Read must return.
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
		f.table, rkcyimpl.VersionColumn, rkcyimpl.TimeColumn), f.keys, f.contents)
	f.keys, f.contents = f.keys[:0], f.contents[:0]
	return err
}
