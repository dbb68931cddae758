package pg

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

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
	for _, concern := range slices.Sorted(maps.Keys(t.releases.own.Tables)) {
		err := t.guarded(ctx, concern, func(ctx context.Context) error {
			_, _, err := t.read(ctx, t.releases.own, t.releases.own.Tables[concern], nil, nil)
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
