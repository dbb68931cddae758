package pglist

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

const (
	// A page of Matches ends after matchPage keys, or matchPageBytes of them.
	matchPage      = 200_000
	matchPageBytes = 16 << 20
	// rowCost is about how many matches the database can sort at the cost of sending one whole row to a job.
	rowCost = 10
	// MinMatchLimit is the number of matches below which an index is cheaper, whatever the size of the table.
	MinMatchLimit = rowCost * matchPage

	// preferIndex makes the planner use an index if any can serve. Left to itself it trusts the statistics, which after
	// a purge still count the deleted rows. The memory lets it keep the lowest keys of a page without a temporary file.
	preferIndex = `SELECT ` + pgtable.NoSeqScan + `,
set_config('max_parallel_workers_per_gather', '0', true), set_config('work_mem', '64MB', true)`
)

// Extent counts the rows that a job must read to find those that match a filter. If the result is Indexed, the job
// should use Matches, and otherwise List. Extent fails while the database has rejected rows.
func (l *Lister) Extent(ctx context.Context, concern string, filter pgtype.Condition) (extent pgtype.Extent, err error) {
	err = l.readKeys(ctx, concern, func(tx pgx.Tx, q *Query) (err error) {
		table := pgtable.NameOf(q.Mapping)
		extent.Count, extent.Indexed, err = q.countMatches(ctx, tx, filter, l.MinMatchLimit)
		if err == nil && !extent.Indexed {
			err = tx.QueryRow(ctx, "SELECT count(*) FROM "+table).Scan(&extent.Count)
		}
		if err != nil || extent.Count == 0 {
			return err
		}
		rows, err := tx.Query(ctx, q.selectKeysOf(table, "true", " DESC", 1))
		if err == nil {
			extent.Last, err = pgx.CollectExactlyOneRow(rows, scanKey)
		}
		return err
	})
	return extent, err
}

// countMatches counts the rows that match a filter. ok is false if they should not be read through an index.
func (q *Query) countMatches(
	ctx context.Context, db pgx.Tx, filter pgtype.Condition, minLimit float64,
) (count uint64, ok bool, err error) {
	matching, noColumn := q.matching(filter)
	if noColumn != nil {
		return 0, false, nil // the job can still evaluate the filter in memory
	}
	trial, err := db.Begin(ctx) // a savepoint, to which the settings are confined
	if err != nil {
		return 0, false, err
	}
	defer trial.Rollback(ctx) //nolint:errcheck // the next statement would fail too
	if _, err := trial.Exec(ctx, preferIndex); err != nil {
		return 0, false, err
	}
	if plan, err := Explain(ctx, trial, matching, q.Args); err != nil || !plan.Searches() {
		return 0, false, err
	}
	var size tableSize
	if err := trial.QueryRow(ctx, readSize, pgtable.NameOf(q.Mapping)).Scan(&size.rows, &size.pages); err != nil {
		return 0, false, err
	}
	// Each page sorts all matches, so n of them cost n²/matchPage. From this number on, reading the table is cheaper.
	limit := uint64(math.Sqrt(minLimit * max(size.rows, minLimit)))
	sql := fmt.Sprintf("SELECT count(*) FROM (SELECT FROM (%s) AS t LIMIT %d) AS t", matching, limit)
	err = trial.QueryRow(ctx, sql, q.Args...).Scan(&count)
	return count, count < limit, err
}

// Searches reports whether a plan reads rows only through conditions on indexes. Without sequential scans, the planner
// may also walk a whole index.
func (n planNode) Searches() bool {
	if len(n.Plans) == 0 {
		return n.Cond != "" || n.Type == "Result" // the latter reads nothing
	}
	return !slices.ContainsFunc(n.Plans, func(p planNode) bool { return !p.Searches() })
}

// Matches returns one page of the keys above after and at most last whose rows match a filter. It finds them through
// an index, but returns them in the order of the primary key, in which a change cannot move a row. It fails while the
// database has rejected rows.
func (l *Lister) Matches(
	ctx context.Context, concern string, filter pgtype.Condition, after, last string,
) (keys []string, more bool, err error) {
	err = l.readKeys(ctx, concern, func(tx pgx.Tx, q *Query) error {
		matching, err := q.matching(filter)
		if err != nil {
			return err
		}
		bounds, err := q.keyRange(after, last)
		if err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, preferIndex); err != nil {
			return err
		}
		rows, err := tx.Query(ctx, q.selectKeysOf("("+matching+")", bounds, "", matchPage), q.Args...)
		if err != nil {
			return err
		}
		defer rows.Close()
		for size := 0; !more && rows.Next(); {
			key, err := scanKey(rows)
			if err != nil {
				return err
			}
			keys = append(keys, key)
			size += len(key)
			more = len(keys) == matchPage || size > matchPageBytes
		}
		return rows.Err()
	})
	return keys, more, err
}

// readKeys calls fn in a snapshot without rejected rows, with a query that has no conditions and is in key order.
func (l *Lister) readKeys(ctx context.Context, concern string, fn func(pgx.Tx, *Query) error) error {
	tbl, err := l.table(concern)
	if err != nil {
		return err
	}
	in := Request{Concern: concern, Complete: true}
	q, err := Compile(tbl, in)
	if err != nil {
		return err
	}
	err = l.Read(ctx, true, func(tx pgx.Tx) error {
		if err := tx.SendBatch(ctx, l.preamble(q, in)).Close(); err != nil {
			return err
		}
		return fn(tx, q)
	})
	if err != nil {
		return listError(in, err)
	}
	return nil
}

// matching returns a subquery for the key columns of the rows that match a filter, and sets q.args.
func (q *Query) matching(filter pgtype.Condition) (string, error) {
	where, err := q.filter.where(filter)
	q.Args = q.filter.args
	var columns []string
	for _, o := range q.Orders {
		columns = append(columns, o.SQL)
	}
	// OFFSET hides the outer query's order from the planner, which would otherwise read the table in that order.
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s OFFSET 0", strings.Join(columns, ", "), pgtable.NameOf(q.Mapping), where), err
}

// selectKeysOf returns a query for the first keys of a table or a subquery.
func (q *Query) selectKeysOf(from, where, direction string, limit int) string {
	var values, by []string
	for _, c := range q.Mapping.KeyColumns() {
		name := pgtype.Quote(c.Name)
		values = append(values, pgtable.ReadAs(c, name))
		by = append(by, "t."+name+direction)
	}
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT %d",
		strings.Join(values, ", "), from, where, strings.Join(by, ", "), limit)
}

// scanKey reads a row that consists of the key columns.
func scanKey(row pgx.CollectableRow) (string, error) {
	parts := make([]string, len(row.FieldDescriptions()))
	targets := make([]any, len(parts))
	for i := range parts {
		targets[i] = &parts[i]
	}
	err := row.Scan(targets...)
	return txn.JoinKey(parts...), err
}
