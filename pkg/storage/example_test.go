package storage_test

import (
	"context"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// A total is right only if it sees whole transactions as of one moment, so this query asks for a snapshot.
func ExampleConsistency() {
	_ = func(ctx context.Context, runner txn.Runner) (total int64, err error) {
		err = postgres.ReaderOf(runner).Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
			return tx.QueryRow(ctx, "SELECT sum(balance)::bigint FROM account").Scan(&total)
		})
		return total, err
	}
}
