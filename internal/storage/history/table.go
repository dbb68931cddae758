package history

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Table searches the outcome records in a database.
// It is safe for concurrent use.
type Table struct{ pool *pgxpool.Pool }

// NewTable returns a Table that uses pool. The database need not be reachable yet.
func NewTable(pool *pgxpool.Pool) *Table { return &Table{pool} }

// TableIn returns the Table in a storage target, or nil if the target is not a PostgreSQL database.
func TableIn(target any) *Table {
	if db, ok := target.(interface{ Pool() *pgxpool.Pool }); ok {
		return NewTable(db.Pool())
	}
	return nil
}

// query runs an SQL query. For every row, it scans the columns into the given destinations and
// calls the callback. The planner's estimates for this table are unreliable, so query forces an
// index scan if ordered is true, and a bitmap scan otherwise.
func (t *Table) query(ctx context.Context, ordered bool, sql string, args, into []any, each func() error) error {
	return pgx.BeginTxFunc(ctx, t.pool, pgx.TxOptions{AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT set_config('enable_seqscan', 'off', true), set_config('enable_indexscan', "+
			"$1, true), set_config('enable_bitmapscan', $2, true)",
			strconv.FormatBool(ordered), strconv.FormatBool(!ordered)); err != nil {
			return err
		}
		rows, err := tx.Query(ctx, sql, append([]any{pgx.QueryExecModeCacheDescribe}, args...)...)
		if err != nil {
			return err
		}
		_, err = pgx.ForEachRow(rows, into, each)
		return err
	})
}
