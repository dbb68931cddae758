package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Table is where ended transactions are: rkcy_ended in the primary database. It is safe for
// concurrent use.
type Table struct{ pool *pgxpool.Pool }

// NewTable returns the table of a database, which may be away.
func NewTable(pool *pgxpool.Pool) *Table { return &Table{pool} }

// watermarks is the Concern of the watermarks of the response topic. No Concern has such a name.
const watermarks = ":response"

// span is what was read of a partition since the last write.
type span struct{ from, next int64 }

// errStale says that somebody else has written what was read.
var errStale = errors.New("another process records the same partition")

// next returns up to where partitions are in the table.
func (t *Table) next(ctx context.Context, partitions []int32) (map[int32]int64, error) {
	rows, err := t.pool.Query(ctx, "SELECT partition, next_offset FROM rkcy_watermark WHERE concern = $1 AND partition = ANY($2)", watermarks, partitions)
	if err != nil {
		return nil, err
	}
	out := map[int32]int64{}
	var partition int32
	var next int64
	_, err = pgx.ForEachRow(rows, []any{&partition, &next}, func() error {
		out[partition] = next
		return nil
	})
	return out, err
}

// write adds what was read, and notes how far that is, in one transaction: so each record is
// there once, whoever dies when.
func (t *Table) write(ctx context.Context, list []recorded, read map[int32]span) error {
	list, err := t.fresh(ctx, list)
	if err != nil {
		return err
	}
	return pgx.BeginFunc(ctx, t.pool, func(tx pgx.Tx) error {
		for partition, s := range read {
			tag, err := tx.Exec(ctx, `INSERT INTO rkcy_watermark AS w (concern, generation, partition, next_offset, last_number) VALUES ($1, 1, $2, $3, 0)
ON CONFLICT (concern, generation, partition) DO UPDATE SET next_offset = EXCLUDED.next_offset, updated = now() WHERE w.next_offset = $4`, watermarks, partition, s.next, s.from)
			if err == nil && tag.RowsAffected() != 1 {
				err = errStale
			}
			if err != nil {
				return err
			}
		}
		return blocks(list, func(b block) error {
			_, err := tx.Exec(ctx, "INSERT INTO rkcy_ended (first, last, terms, transactions) VALUES ($1, $2, $3, $4)", b.first, b.last, b.terms, b.transactions)
			return err
		})
	})
}

// fresh leaves out what a processor has sent again, and is there already.
func (t *Table) fresh(ctx context.Context, list []recorded) ([]recorded, error) {
	if !slices.ContainsFunc(list, func(r recorded) bool { return r.again }) {
		return list, nil
	}
	type end struct {
		id    txn.ID
		stuck bool // it may end again
	}
	endOf := func(e entry) end { return end{e.id, e.state == Stuck} }
	var ids []int64
	known := map[end]bool{}
	for _, r := range list {
		if r.again {
			ids = append(ids, term(termID, r.id[:]))
		} else {
			known[endOf(r.entry)] = true
		}
	}
	var transactions []byte
	if err := t.query(ctx, false, "SELECT transactions FROM rkcy_ended WHERE terms && $1", []any{ids}, []any{&transactions}, func() error {
		return each(transactions, func(response []byte) error {
			e, err := read(response, time.Time{}, func(int64) {})
			known[endOf(e)] = true
			return err
		})
	}); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(list), func(r recorded) bool {
		twice := r.again && known[endOf(r.entry)]
		known[endOf(r.entry)] = true
		return twice
	}), nil
}

// query gives each the rows of a query. The planner does not know how large rows are, and what is in
// them, so it is told to read them by an index in order, or to collect them by one first.
func (t *Table) query(ctx context.Context, ordered bool, sql string, args, into []any, each func() error) error {
	return pgx.BeginTxFunc(ctx, t.pool, pgx.TxOptions{AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT set_config('enable_seqscan', 'off', true), set_config('enable_indexscan', $1, true), set_config('enable_bitmapscan', $2, true)",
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

// Drop removes what ended before a time.
func (t *Table) Drop(ctx context.Context, before time.Time) error {
	if before.Year() < 1 { // kept for ever
		return nil
	}
	if _, err := t.pool.Exec(ctx, "DELETE FROM rkcy_ended WHERE last < $1", before); err != nil {
		return fmt.Errorf("old transactions: %w", err)
	}
	return nil
}
