package storage_test

import (
	"context"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// A total must not include half of a transfer, even while the database has a rejected row.
func ExampleConsistency() {
	_ = func(ctx context.Context, runner txn.Runner) (total int64, err error) {
		err = postgres.ReaderOf(runner).Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
			return tx.QueryRow(ctx, "SELECT sum(balance)::bigint FROM account").Scan(&total)
		})
		return total, err
	}
}
