package pgmigrate

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

// While a schema change waits for a table lock, every later query of that table waits behind it. The change therefore
// gives up after a short time, lets the others run, and tries again.
const (
	// LockTimeout is how long an attempt waits for a lock.
	LockTimeout = 250 * time.Millisecond
	// Every fifth attempt waits for LongLockTimeout, because autovacuum yields only to a session that has waited for
	// deadlock_timeout, which is 1s by default.
	LongLockTimeout = 1500 * time.Millisecond
	// lockPause is the pause after an attempt, as a multiple of its timeout.
	lockPause = 3

	// readBlockers describes the sessions for which a schema change waits.
	readBlockers = `SELECT DISTINCT ` + DescribeSession + `
FROM pg_stat_activity w, unnest(pg_blocking_pids(w.pid)) AS blocker, pg_stat_activity b
WHERE w.datname = current_database() AND w.application_name = $1 AND w.wait_event_type = 'Lock' AND b.pid = blocker
ORDER BY 1`
)

// isLockFailure reports whether a statement has failed with a lock timeout or a deadlock.
func isLockFailure(err error) bool { return pgclient.HasCode(err, "55P03", "40P01") }

// RetryLocks calls attempt until it no longer fails for want of a lock, or ctx is done. An attempt must be one
// transaction that begins with the statement limit. The settings are local, so they also work behind a pooler.
func RetryLocks(ctx context.Context, attempt func(limit string) error) error {
	for n := 1; ; n++ {
		timeout := LockTimeout
		if n%5 == 0 {
			timeout = LongLockTimeout
		}
		err := attempt(fmt.Sprintf("SET LOCAL lock_timeout = %d; SET LOCAL application_name = '%s'; ",
			quantity.CeilMs(timeout), Client))
		if !isLockFailure(err) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(lockPause * timeout):
		}
	}
}

// ReportBlockers calls change, and meanwhile logs the sessions for which it waits. If ctx ends during such a wait, the
// error names them too.
func ReportBlockers(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger, change func() error) error {
	watching, stop := context.WithCancel(ctx)
	var blockers string
	var seen time.Time
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-watching.Done():
				return
			case <-time.After(LockTimeout / 3):
			}
			var now *string
			err := pool.QueryRow(watching, "SELECT string_agg(s, ' and ') FROM ("+readBlockers+") AS b(s)", Client).Scan(&now)
			if err != nil || now == nil { // a failure only makes the report less helpful
				continue
			}
			if *now != blockers {
				logger.Warn("the migration is waiting for a lock", "blocked_by", *now)
			}
			blockers, seen = *now, time.Now()
		}
	})
	err := change()
	stop()
	wg.Wait()
	if err != nil && ctx.Err() != nil && time.Since(seen) < (lockPause+1)*LongLockTimeout {
		return fmt.Errorf("%w; it was blocked by %s; try again when that transaction has ended, or end it with "+
			"pg_terminate_backend", err, blockers)
	}
	return err
}

// migrator is the connector through which goose runs migrations. It limits their waits for locks. Only one goroutine
// may use it.
type migrator struct {
	driver.Connector
	// limit is the first statement of each transaction; see RetryLocks.
	limit string
	// review is nil unless the migrations are reviewed.
	review *review
}

func (m *migrator) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := m.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return &migratorConn{Conn: conn.(*stdlib.Conn), migrator: m}, nil
}

type migratorConn struct {
	*stdlib.Conn
	migrator *migrator
	// atomic is true in a transaction that goose has begun, and which is therefore a whole migration.
	atomic bool
}

func (c *migratorConn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	if err := c.migrator.review.begin(ctx, c.Conn.Conn()); err != nil {
		return nil, err
	}
	tx, err := c.Conn.BeginTx(ctx, options)
	if err != nil {
		return nil, err
	}
	if _, err := c.Conn.ExecContext(ctx, c.migrator.limit, nil); err != nil {
		return nil, errors.Join(err, tx.Rollback())
	}
	c.atomic = true
	return tx, nil
}

// ExecContext runs a statement. A migration without a transaction cannot be repeated as a whole, so each of its
// statements is retried here, and a lock failure is never passed on to the caller's RetryLocks.
func (c *migratorConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	idle := c.Conn.Conn().PgConn().TxStatus() == 'I'
	c.atomic = c.atomic && !idle
	var result driver.Result
	run := func() (err error) {
		result, err = c.Conn.ExecContext(ctx, query, args)
		return err
	}
	if idle {
		if err := c.migrator.review.begin(ctx, c.Conn.Conn()); err != nil {
			return nil, err
		}
	}
	var err error
	switch statements := pgclient.SplitStatements(query); {
	case len(args) > 0: // a migration has no arguments, so this records one
		err = run()
	case idle && len(statements) == 1:
		result, err = c.execAlone(ctx, statements[0].Text)
	default:
		err = c.migrator.review.statement(ctx, c.Conn.Conn(), query, c.atomic, run)
	}
	if !c.atomic && isLockFailure(err) {
		// Drop the SQLSTATE, or RetryLocks would repeat the statements that have committed.
		err = errors.New(err.Error())
	}
	return result, err
}

// concurrentIndex matches a statement that builds an index concurrently, with the names of the index and its table.
var concurrentIndex = regexp.MustCompile(`(?i)^CREATE\s+(?:UNIQUE\s+)?INDEX\s+CONCURRENTLY\s+(?:IF\s+NOT\s+EXISTS\s+)?` +
	`("[^"]*"|\S+)\s+ON\s+(?:ONLY\s+)?((?:"[^"]*"|[^\s("])+)`)

// execAlone runs a statement outside a transaction block.
func (c *migratorConn) execAlone(ctx context.Context, statement string) (result driver.Result, err error) {
	conn, review := c.Conn.Conn(), c.migrator.review
	exec := func(sql string) func() error {
		return func() (err error) {
			result, err = c.Conn.ExecContext(ctx, sql, nil)
			return err
		}
	}
	if names := concurrentIndex.FindStringSubmatch(statement); names != nil {
		// The build must outwait all older transactions, and delays no reader or writer, so it gets no timeout.
		if err := dropIndex(ctx, conn, names[1], names[2], false); err != nil {
			return nil, err
		}
		if err := exec(statement)(); err != nil {
			return nil, err
		}
		return result, review.concurrentIndex(ctx, conn, names[1], names[2])
	}
	err = RetryLocks(ctx, func(limit string) error {
		return review.statement(ctx, conn, statement, false, exec(limit+statement)) // one transaction
	})
	if pgclient.HasCode(err, "25001", "2D000") { // it cannot run in a transaction, like VACUUM or a procedure that commits
		err = review.unreviewable(ctx, statement, exec(statement))
	}
	return result, err
}

// dropIndex drops an index if it exists, and is valid or not as given. A failed concurrent build leaves an invalid one
// behind. The next build would fail or, with IF NOT EXISTS, succeed and leave the index unusable.
func dropIndex(ctx context.Context, conn *pgx.Conn, index, table string, valid bool) error {
	var name string
	err := conn.QueryRow(ctx, `SELECT indexrelid::regclass::text FROM pg_index JOIN pg_class c ON c.oid = indexrelid
WHERE indrelid = to_regclass($2) AND indisvalid = $3 AND c.relname = (parse_ident($1))[1]::name`, index, table, valid).Scan(&name)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err == nil {
		_, err = conn.Exec(ctx, "DROP INDEX CONCURRENTLY "+name)
	}
	return err
}

// DescribeSession is the SQL expression that describes the row b of pg_stat_activity. It omits the statement, which may
// contain row values. Without pg_read_all_stats, the transactions of other users have no start time.
const DescribeSession = `format('session %s (%s)', b.pid, concat_ws(', ', 'user ' || b.usename,
    'application ' || nullif(b.application_name, ''), nullif(b.backend_type, 'client backend'),
    'in a transaction since ' || date_trunc('second', b.xact_start)))`
