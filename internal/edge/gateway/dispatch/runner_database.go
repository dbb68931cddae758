package dispatch

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// databaseReader is a runner that has a database, like that of a node.
type databaseReader interface {
	Read(ctx context.Context, consistency storage.Consistency, fn func(pgx.Tx) error, concerns ...string) error
}

// Read implements postgres.Reader.
func (r Runner) Read(ctx context.Context, consistency storage.Consistency, fn func(pgx.Tx) error, concerns ...string) error {
	database, ok := r.Runner.(databaseReader)
	if !ok {
		return txn.Errorf(errcode.Unimplemented, "this edge has no database to read from; in tests use platformtest with a DSN")
	}
	return database.Read(ctx, consistency, fn, concerns...)
}
