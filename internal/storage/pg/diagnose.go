package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
)

// LockRemedy is the remedy for a result of Target.LockedTables.
const LockRemedy = "wait for that transaction, or end it with pg_terminate_backend"

// readTableLocks describes the locks, held or requested, that keep other sessions from writing to the given tables.
const readTableLocks = `SELECT DISTINCT l.virtualtransaction, format('table %s is locked by %s', t.name, ` +
	pgmigrate.DescribeSession + `) ||
    coalesce((SELECT ', which waits for ' || string_agg(` + pgmigrate.DescribeSession + `, ' and ' ORDER BY b.pid)
        FROM pg_stat_activity b WHERE b.pid = ANY(pg_blocking_pids(l.pid))), '')
FROM unnest($1::text[]) AS t(name) JOIN pg_locks l ON l.relation = to_regclass(t.name) JOIN pg_stat_activity b USING (pid)
WHERE b.datname = current_database() AND l.mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
ORDER BY 2`

// LockedTables describes each table that another session keeps from being written. If there is a lock, it looks again
// after a pause, so that it does not report a short one, such as an attempt of a migration.
func (t *Target) LockedTables(ctx context.Context) (locked []string, err error) {
	type lock struct{ Transaction, Text string }
	read := func() ([]lock, error) {
		rows, err := t.pool.Query(ctx, readTableLocks, tableNames(t.cfg.Mappings))
		if err != nil {
			return nil, err
		}
		return pgx.CollectRows(rows, pgx.RowToStructByPos[lock])
	}
	var after []lock
	before, err := read()
	if len(before) > 0 {
		_ = supervise.Sleep(ctx, pgmigrate.LongLockTimeout+pgmigrate.LockTimeout)
		after, err = read()
	}
	if err != nil {
		return nil, fmt.Errorf("postgres: read the locks: %w", pgclient.Describe(err))
	}
	for _, l := range after {
		if slices.ContainsFunc(before, func(b lock) bool { return b.Transaction == l.Transaction }) {
			locked = append(locked, l.Text)
		}
	}
	return locked, nil
}

// CheckReads runs the queries of Load on every table, for no keys, and returns the first error. It ignores an index
// that is being built and a table that this role may not read, because other processes do not depend on either.
func CheckReads(ctx context.Context, t *Target) error {
	for _, concern := range slices.Sorted(maps.Keys(t.releases.own.tables)) {
		err := t.guarded(ctx, concern, func(ctx context.Context) error {
			_, _, err := t.read(ctx, t.releases.own, t.releases.own.tables[concern], nil, nil)
			return err
		})
		if pgclient.HasCode(err, pgclient.InsufficientPrivilege) {
			continue
		}
		if err != nil && !NeedsIndex(err) {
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
	case pgclient.Classify(err) == pgclient.ClassSchema:
		return e.Message, `the tables do not match the program: run "db migrate", or replace the processes with the ` +
			`release that the tables were migrated for; but if the database replaces a lost one, run "db restore"`
	case e.Code == pgclient.InsufficientPrivilege:
		return e.Message, `grant the privilege to the role of that process; "db grants --apply" does so for the platform's roles`
	case e.Code == pgclient.ReadOnly:
		return "it is read-only", "check its disk, and reset default_transaction_read_only; " +
			"then make its connection pooler reconnect, if it has one"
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
