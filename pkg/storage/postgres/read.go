package postgres

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Tx is a database transaction, for hand-written or sqlc-generated queries. Do not call its Prepare
// method, which fails behind a connection pooler. Queries are prepared automatically where possible.
type Tx = pgx.Tx

// Reader gives services read access to a platform's primary database. It is safe for concurrent
// use.
type Reader interface {
	// Read calls fn with a read-only transaction whose queries all see the same snapshot.
	// consistency specifies how fresh the snapshot must be. Errors from fn are returned unchanged.
	// Other errors are of type *txn.Error, with errcode.Unavailable if the database is unavailable or
	// lags too far, and errcode.FailedPrecondition if storage.Snapshot finds rejected rows.
	Read(ctx context.Context, consistency storage.Consistency, fn func(Tx) error) error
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

func (noReader) Read(context.Context, storage.Consistency, func(Tx) error) error {
	return txn.Errorf(errcode.Unimplemented, "this edge has no database to read from; in tests use platformtest with a DSN")
}

// chooseStep scales the random delay before Choose retries a transaction whose precondition failed. The upper
// bound of the delay grows by chooseStep with each attempt, for the first 20 attempts.
const chooseStep = 5 * time.Millisecond

// Choose runs a transaction on instances selected by a query, such as the cheapest free seat. The
// propose function queries the database and builds a transaction. For each row that it relies on,
// it must pass the row's rkcy_version to txn.Unchanged. If one of those instances has changed, the
// transaction has no effect, and Choose calls propose again, this time with storage.Acknowledged
// consistency. This repeats until ctx ends.
//
// The first call to propose reads with storage.Eventual consistency, so it may fail merely because
// the database lags. Choose therefore retries it once before returning the error. Because propose
// may run several times, it must not have side effects.
//
// A retry with the same idempotency key gets the original result only if propose names the same
// instances again. Otherwise it fails with errcode.AlreadyExists and errdetail.OriginalTxnID.
func Choose(ctx context.Context, runner txn.Runner, propose func(Tx) (*txn.Builder, error)) (*txn.Result, error) {
	database, consistency := ReaderOf(runner), storage.Eventual
	for attempt := 1; ; attempt++ {
		var b *txn.Builder
		if err := database.Read(ctx, consistency, func(tx Tx) (err error) {
			b, err = propose(tx)
			return err
		}); err != nil {
			if consistency == storage.Eventual && ctx.Err() == nil { // the database may just be lagging
				consistency = storage.Acknowledged
				continue
			}
			return nil, err
		}
		result, err := runner.Run(ctx, b)
		if err == nil || txn.AsError(err).Details[errdetail.Precondition] == "" {
			return result, err
		}
		consistency = storage.Acknowledged
		select {
		case <-time.After(rand.N(time.Duration(min(attempt, 20)) * chooseStep)): //nolint:gosec // jitter needs no secure randomness
		case <-ctx.Done():
			return nil, err
		}
	}
}
