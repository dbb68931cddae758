package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Tx is a database transaction, for hand-written or sqlc-generated queries. Do not call its Prepare
// method, which fails behind a connection pooler. Queries are prepared automatically where possible.
type Tx = pgx.Tx

// Reader gives services read access to a platform's primary database. It is safe for concurrent
// use.
type Reader interface {
	// Read calls fn with a read-only transaction whose queries all see the same snapshot.
	// consistency specifies how fresh the snapshot must be. If concerns are named, Read waits only for the changes of
	// those, which is cheaper; the other tables are as with storage.Eventual. Errors from fn are returned unchanged.
	// Other errors are of type *txn.Error, with errcode.Unavailable if the database is unavailable or
	// lags too far, or if storage.Snapshot finds rejected rows.
	Read(ctx context.Context, consistency storage.Consistency, fn func(Tx) error, concerns ...string) error
}

// ReaderOf returns the Reader of the runner that an edge passes to its services, or of a platformtest.Platform. If there
// is no database, as in some tests, every Read fails with errcode.Unimplemented. To fake one, give a runner the method Read.
func ReaderOf(runner txn.Runner) Reader {
	if r, ok := runner.(Reader); ok {
		return r
	}
	return noReader{}
}

type noReader struct{}

func (noReader) Read(context.Context, storage.Consistency, func(Tx) error, ...string) error {
	return txn.Errorf(errcode.Unimplemented, "this runner has no database; use the one from the edge or, in tests, platformtest with a DSN")
}
