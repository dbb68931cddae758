package pg

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"slices"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const (
	// longRead prepares a transaction that reads a whole table, and pauses between its statements.
	longRead = `SELECT ` + pgtable.ExactValues +
		`, set_config('idle_in_transaction_session_timeout', '0', true), set_config('statement_timeout', '0', true)`
	// selectDuplicate finds two rows with the same unique value.
	selectDuplicate = `SELECT min(key), max(key) FROM pg_temp.rkcy_entry WHERE NOT stale GROUP BY value HAVING count(*) > 1 LIMIT 1`
	// A comparison collects the entries of both sides in a temporary table. stale is true for those of the index.
	createEntries = `CREATE TEMPORARY TABLE rkcy_entry (value text COLLATE "C", sort_key bytea, key text COLLATE "C", ` +
		`stale boolean) ON COMMIT DROP`
	insertEntries = `INSERT INTO pg_temp.rkcy_entry SELECT *, $4::boolean FROM unnest($1::text[], $2::bytea[], $3::text[])`
	// differences selects the entries that only the rows have, or only the index. One that both have occurs twice.
	differences = `SELECT NOT bool_or(stale) AS missing, value, sort_key, key FROM pg_temp.rkcy_entry
GROUP BY value, sort_key, key HAVING count(*) = 1`
	saveDifferences   = `INSERT INTO ` + entryTable + ` SELECT $1, * FROM (` + differences + `) AS d ORDER BY 2, 3, 4, 5`
	selectDifferences = `SELECT count(*) OVER (), key FROM (` + differences + `) AS d ORDER BY key LIMIT $1`
	saveAgreement     = `UPDATE ` + pgtable.IndexTable + ` SET compared = $2 WHERE name = $1`
	// takeDifferences returns stale entries first, because they may occupy a unique value.
	takeDifferences = `WITH taken AS (DELETE FROM ` + entryTable + ` WHERE ctid = ANY(ARRAY(
    SELECT ctid FROM ` + entryTable + ` WHERE name = $1 ORDER BY missing, value LIMIT $2)) RETURNING *)
SELECT value, key, sort_key FROM taken ORDER BY missing, value, sort_key, key`
	// maxExamples is the number of keys that a comparison names.
	maxExamples = 20
	// selectAbsent returns those of the given columns that a table lacks.
	selectAbsent = `SELECT coalesce(array_agg(c), '{}') FROM unnest($2::text[]) AS c
WHERE NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass($1) AND attname = c AND NOT attisdropped)`
)

// Difference is an entry that an index lacks, or should not have.
type Difference struct {
	// Value and Order are as for PositionIn, and Key is the key of the indexed instance.
	Value, Key string
	Order      []byte
}

// Comparison compares an index with the indexed rows, in one snapshot.
type Comparison struct {
	Index string
	// From is the earliest position that the snapshot may have.
	From storageapi.Position
	// Save keeps the differences in the database, for TakeDifferences. If there are none, it sets IndexMark.Compared.
	Save bool
	// Differs says that differences are expected. Otherwise Run first tries to rule them out, which is cheaper than to find them.
	Differs bool
	// Progress, if set, is called with the number of rows that have been read.
	Progress func(rows int64)

	// Run sets the remaining fields.

	// CutNumber is the position of the snapshot, and Rows its number of indexed rows.
	CutNumber uint64
	Rows      int64
	// Differences is the number of missing and stale entries. Keys names the rows of the first ones, unless Save is set.
	Differences int64
	Keys        []string
	// Violation describes a row that the index cannot hold, or is nil.
	Violation error
}

// Run makes the comparison.
func (c *Comparison) Run(ctx context.Context, t *Target) error {
	tbl, err := t.releases.own.TableOf(c.Index)
	if err != nil {
		return err
	}
	index := tbl.Mapping
	// The position, the rows and the entries must come from one snapshot, or each concurrent update would look like a
	// difference.
	err = pgx.BeginTxFunc(ctx, t.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		var at storageapi.Position
		work := &pgx.Batch{}
		work.Queue(longRead)
		queueReadPosition(work, &at)
		// A row that row-level security hides would look like a difference, too.
		tbl.QueueVisible(work)
		pgtable.New(index.Index.Of).QueueVisible(work)
		if err := tx.SendBatch(ctx, work).Close(); err != nil {
			return err
		}
		if !at.Indexes[c.Index].Filled() {
			return pgtable.ErrIncomplete(c.Index)
		}
		if err := cmp.Or(checkRows(ctx, tx, index.Index.Of, c.From), checkRows(ctx, tx, index, c.From)); err != nil {
			return err
		}
		c.CutNumber = at.CutNumber
		err := c.compare(ctx, tx, index)
		// A row that the index cannot hold need not cause a difference, so both are checked. The saved cut tells
		// promoteMarks that the build has compared this database.
		if err == nil && c.Save && c.Differences == 0 && c.Violation == nil {
			_, err = tx.Exec(ctx, saveAgreement, c.Index, c.CutNumber)
		}
		return err
	})
	if err != nil {
		return pgtable.LoadError(c.Index, err)
	}
	return nil
}

// compare finds the differences in the snapshot of tx, and saves them if c.Save is set.
func (c *Comparison) compare(ctx context.Context, tx pgx.Tx, index rkcyimpl.Mapping) error {
	if !c.Differs {
		if same, err := c.agrees(ctx, tx, index); same || err != nil {
			return err
		}
	}
	if err := c.collectEntries(ctx, tx, index); err != nil {
		return err
	}
	if c.Save {
		tag, err := tx.Exec(ctx, saveDifferences, c.Index)
		c.Differences = tag.RowsAffected()
		return err
	}
	var key string
	rows, _ := tx.Query(ctx, selectDifferences, maxExamples) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&c.Differences, &key}, func() error {
		c.Keys = slices.Compact(append(c.Keys, key))
		return nil
	})
	return err
}

// agrees reports whether the index has exactly the entries of the rows. It compares the sums of their hashes, so nothing
// has to be stored or sorted. The seed is random, so no data can make different entries agree, except by a chance of 2^-64.
func (c *Comparison) agrees(ctx context.Context, tx pgx.Tx, index rkcyimpl.Mapping) (bool, error) {
	type entry struct{ value, order, key string }
	seed, sums := maphash.MakeSeed(), map[bool]uint64{}
	err := c.scanEntries(ctx, tx, index, func(rows indexedRows, stale bool) error {
		var sum uint64
		for i, key := range rows.keys {
			sum += maphash.Comparable(seed, entry{rows.values[i], string(rows.orders[i]), key})
		}
		sums[stale] += sum
		return nil
	})
	return sums[true] == sums[false], err
}

// IsIncomparable reports whether an error of Comparison.Run or Orphans is due to a state that "status" or the comparison
// with the log reports: the index has not been backfilled, the database is behind, or rows are rejected or unreadable.
func IsIncomparable(err error) bool {
	return errors.Is(err, storageapi.ErrStale) || errors.Is(err, errHasRejected) || errors.Is(err, errUndecodable) || NeedsIndex(err)
}

// NeedsIndex reports whether err is due to an index that cannot be read until its backfill has ended, or its rebuild has begun.
func NeedsIndex(err error) bool {
	return err != nil && txn.AsError(err).Details[errdetail.Backfill] != ""
}

// CountDifferences returns the number of differences that TakeDifferences has yet to return.
func CountDifferences(ctx context.Context, t *Target, index string) (n int64, _ error) {
	if err := t.pool.QueryRow(ctx, `SELECT count(*) FROM `+entryTable+` WHERE name = $1`, index).Scan(&n); err != nil {
		return 0, pgtable.LoadError(index, err)
	}
	return n, nil
}

// TakeDifferences removes and returns some of the differences that a Comparison has saved. If the caller then fails to
// correct them, the next comparison finds them again.
func TakeDifferences(ctx context.Context, t *Target, index string) (some []Difference, _ error) {
	work := &pgx.Batch{} // a batch is one transaction
	work.Queue(useIndexes)
	work.Queue(takeDifferences, index, valuesAtOnce).Query(func(rows pgx.Rows) (err error) {
		some, err = pgx.CollectRows(rows, pgx.RowToStructByPos[Difference])
		return err
	})
	if err := t.pool.SendBatch(ctx, work).Close(); err != nil {
		return nil, pgtable.LoadError(index, err)
	}
	return some, nil
}

// collectEntries adds the entries that an index has, and those that it should have, to a new temporary table.
func (c *Comparison) collectEntries(ctx context.Context, tx pgx.Tx, index rkcyimpl.Mapping) error {
	if _, err := tx.Exec(ctx, createEntries); err != nil {
		return err
	}
	err := c.scanEntries(ctx, tx, index, func(rows indexedRows, stale bool) error {
		_, err := tx.Exec(ctx, insertEntries, rows.values, rows.orders, rows.keys, stale)
		return err
	})
	if err != nil || !index.Index.Unique() {
		return err
	}
	// Two rows with one value would only show as a missing entry, which no correction can add.
	var one, other string
	err = tx.QueryRow(ctx, selectDuplicate).Scan(&one, &other)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err == nil {
		c.Violation = ErrDuplicate(index, one, other)
	}
	return err
}

// scanEntries passes the entries that an index should have to add, in batches, and then those that it has, as stale ones.
func (c *Comparison) scanEntries(
	ctx context.Context, tx pgx.Tx, index rkcyimpl.Mapping, add func(rows indexedRows, stale bool) error,
) error {
	c.Rows = 0
	if err := scanInstances(ctx, tx, index.Index.Of, nil, func(keys []string, instances []proto.Message) error {
		var rows indexedRows
		for i, key := range keys {
			// Continue after a violation, so that a build still adds the entries of all other rows.
			c.Violation = cmp.Or(c.Violation, rows.add(index, key, instances[i]))
		}
		c.Rows += int64(len(keys))
		if c.Progress != nil {
			c.Progress(c.Rows)
		}
		return add(rows, false)
	}); err != nil {
		return err
	}
	// The second column has the owner of a unique value, or the entries of a page.
	type stored struct {
		key     string
		content []byte
	}
	scan := func(row pgx.CollectableRow) (s stored, _ error) {
		err := row.Scan(&s.key, &s.content)
		return s, err
	}
	return inBatches(ctx, tx, selectColumns(index, nil), scan, func(batch []stored) error {
		var rows indexedRows
		for _, s := range batch {
			if index.Index.Unique() {
				rows.append(s.key, []byte{}, string(s.content))
				continue
			}
			for e := range indextree.Entries(s.content) {
				rows.append(indextree.RootOf(s.key), e.Order, string(e.Key))
			}
		}
		return add(rows, true)
	})
}

// ErrDuplicate returns the error for two rows that have the same value in a unique field.
func ErrDuplicate(index rkcyimpl.Mapping, one, other string) error {
	return txn.Errorf(errcode.FailedPrecondition, "table %s: %s must be unique, but rows %q and %q have the same value",
		index.Index.Of.Table, index.Index.Field, one, other)
}

// ScanRows passes the rows of a Concern to fn in batches, from one snapshot. It works before
// the Concern's migrations have run: a missing table has no rows, and a missing column leaves its field unset.
func ScanRows(ctx context.Context, t *Target, concern string, fn func(keys []string, instances []proto.Message) error) error {
	tbl, err := t.releases.own.TableOf(concern)
	if err != nil {
		return err
	}
	var columns, absent []string
	for _, c := range tbl.Mapping.Columns {
		columns = append(columns, c.Name)
	}
	err = t.Read(ctx, false, func(tx pgx.Tx) error {
		work := &pgx.Batch{}
		work.Queue(longRead)
		work.Queue(selectAbsent, pgtable.NameOf(tbl.Mapping), columns).QueryRow(func(row pgx.Row) error { return row.Scan(&absent) })
		if err := tx.SendBatch(ctx, work).Close(); err != nil || slices.Equal(absent, columns) {
			return err
		}
		return scanInstances(ctx, tx, tbl.Mapping, absent, fn)
	})
	if err != nil {
		return pgtable.LoadError(concern, err)
	}
	return nil
}

// Orphans counts the rows of a Concern that refer to a parent without a row, in one snapshot, and returns the keys of the
// first ones. parentsOf returns the keys of a row's parents.
func Orphans(
	ctx context.Context, t *Target, concern, parent string, parentsOf func(proto.Message) []string,
) (count int64, examples []string, _ error) {
	err := ReadSnapshot(ctx, t, parent, func(parents *Snapshot) error {
		child := t.releases.own.Tables[concern].Mapping
		if err := checkRows(ctx, parents.tx, child, parents.Position); err != nil {
			return err
		}
		return scanInstances(ctx, parents.tx, child, nil, func(keys []string, instances []proto.Message) error {
			var wanted []string
			for _, m := range instances {
				wanted = append(wanted, parentsOf(m)...)
			}
			slices.Sort(wanted)
			found, unreadable, err := parents.Load(ctx, slices.Compact(wanted))
			for i, m := range instances {
				// A parent whose row cannot be decoded still exists.
				if !slices.ContainsFunc(parentsOf(m), func(key string) bool { return found[key] == nil && unreadable[key] == nil }) {
					continue
				}
				count++
				if count <= maxExamples {
					examples = append(examples, keys[i])
				}
			}
			return err
		})
	})
	if err != nil {
		return 0, nil, pgtable.LoadError(concern, err)
	}
	return count, examples, nil
}
