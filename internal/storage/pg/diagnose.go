package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// LockRemedy is the remedy for a result of Target.LockedTables.
const LockRemedy = "wait for that transaction, or end it with pg_terminate_backend"

// CheckReads runs the queries of Load on every table, for no keys, and returns the first error. It ignores an index
// that is being built and a table that this role may not read, because other processes do not depend on either.
func CheckReads(ctx context.Context, t *Target) error {
	for _, concern := range slices.Sorted(maps.Keys(t.releases.own.tables)) {
		err := t.guarded(ctx, concern, func(ctx context.Context) error {
			_, _, err := t.read(ctx, t.releases.own, t.releases.own.tables[concern], nil, nil)
			return err
		})
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "42501" { // insufficient_privilege
			continue
		}
		if err != nil && txn.AsError(err).Details[errdetail.Backfill] == "" {
			return err
		}
	}
	return nil
}

// Diagnose returns the cause and the remedy of an error with which a running server rejects all work on a table, or
// empty strings for any other error. The cause contains no address and no row values.
func Diagnose(err error) (cause, remedy string) {
	e, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case errors.Is(err, errAbandoned):
		return errAbandoned.Error(), "stop that server, and make the address lead to the current primary; see the runbook storage-lag"
	case !ok:
	case pgclient.Classify(err) == classSchema:
		return e.Message, `the tables do not match the program: run "db migrate", or replace the processes with the ` +
			`release that the tables were migrated for`
	case e.Code == "53100":
		return "its disk is full", "free or add disk space on the database server"
	}
	return "", ""
}

// CheckPooler reports whether the target's address leads to a connection pooler. It returns an error
// if that pooler cannot run two transactions at once, which migrations require.
func CheckPooler(ctx context.Context, t *Target) (pooled bool, err error) {
	err = pgx.BeginFunc(ctx, t.pool, func(tx pgx.Tx) error {
		pooled = pgclient.IsPooled(tx.Conn())
		return pgclient.CheckSpare(ctx, t.pool, tx)
	})
	if err != nil {
		return pooled, fmt.Errorf("postgres: %w", pgclient.Describe(err))
	}
	return pooled, nil
}
