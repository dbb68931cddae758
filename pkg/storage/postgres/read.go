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

// ReaderOf returns the Reader associated with the runner that an edge passes to its services. If
// there is no database, as in some tests, every Read fails with errcode.Unimplemented.
func ReaderOf(runner txn.Runner) Reader {
	for runner != nil {
		if r, ok := runner.(Reader); ok {
			return r
		}
		inner, ok := runner.(interface{ Unwrap() txn.Runner })
		if !ok {
			break
		}
		runner = inner.Unwrap()
	}
	return noReader{}
}

type noReader struct{}

func (noReader) Read(context.Context, storage.Consistency, func(Tx) error, ...string) error {
	return txn.Errorf(errcode.Unimplemented, "this edge has no database to read from; in tests use platformtest with a DSN")
}
