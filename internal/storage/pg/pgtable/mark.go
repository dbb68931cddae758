package pgtable

import (
	"errors"

	"github.com/cespare/xxhash/v2"
	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const SelectMark = `SELECT layout, state, stale FROM ` + IndexTable + ` WHERE name = $1`

// ReadMark reads the result of SelectMark. It fails if the table was built for another layout.
func ReadMark(row pgx.Row, index rkcyimpl.Mapping) (m storageapi.IndexMark, _ error) {
	var layout int64
	switch err := row.Scan(&layout, &m.State, &m.Stale); {
	case errors.Is(err, pgx.ErrNoRows):
		return m, nil
	case err != nil:
		return m, err
	case layout != LayoutHash(index):
		return m, txn.Errorf(errcode.FailedPrecondition,
			"table %s was built for another definition of its index, and an index cannot be changed; "+
				"give the new definition another stored_name", index.Table)
	}
	return m, nil
}

// LayoutHash returns a non-negative hash of an index's layout, or 0 if it has none.
func LayoutHash(index rkcyimpl.Mapping) int64 {
	if index.Index.Layout == "" {
		return 0
	}
	return int64(xxhash.Sum64String(index.Index.Layout) >> 1)
}

// QueueComplete adds a statement that fails if reads could miss rows: because of row-level security, or because t is an
// index that is stale or has not been backfilled. The phase of any other index tells the processors whether they may
// rely on it. Like QueueCheck, the statement must precede the reads. The result is not cached, because a restore can
// undo it.
func (t *Table) QueueComplete(work *pgx.Batch) {
	t.QueueVisible(work)
	if t.Mapping.Index == nil || t.Mapping.Index.Retired {
		return
	}
	work.Queue(SelectMark, t.Mapping.Concern).QueryRow(func(row pgx.Row) error {
		if m, err := ReadMark(row, t.Mapping); err != nil || m.Filled() && !m.Stale {
			return err
		}
		return ErrIncomplete(t.Mapping.Concern)
	})
}

func ErrIncomplete(index string) error {
	return txn.Errorf(errcode.Unavailable,
		"the index %s is not complete yet; a storage worker builds it when the database has caught up with the log; "+
			"if this persists, run \"status\"", index).With(errdetail.Backfill, index)
}
