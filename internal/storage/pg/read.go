package pg

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Read calls fn with a read-only transaction that sees one state of the database. If complete is
// true, it fails with errcode.FailedPrecondition if that state has rejected rows.
func (t *Target) Read(ctx context.Context, complete bool, fn func(pgx.Tx) error) error {
	tx, err := t.queries.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly})
	if err != nil {
		return readError(err)
	}
	work := &pgx.Batch{}
	t.queueCheck(work)
	if complete {
		work.Queue(`SELECT count(*) FROM ` + rejectedTable).QueryRow(func(row pgx.Row) error {
			var n int
			if err := row.Scan(&n); err != nil || n == 0 {
				return err
			}
			return txn.Errorf(errcode.FailedPrecondition,
				"the database has rejected the rows of %d instances, so its tables may contain parts of transactions; "+
					"the command \"status\" lists those rows", n)
		})
	}
	if err = tx.SendBatch(ctx, work).Close(); err != nil {
		err = readError(err)
	} else {
		err = fn(tx)
	}
	if end := tx.Rollback(context.WithoutCancel(ctx)); err == nil && end != nil && !errors.Is(end, pgx.ErrTxClosed) {
		err = readError(end)
	}
	return err
}

func readError(err error) error { return loadError("the platform", err) }
