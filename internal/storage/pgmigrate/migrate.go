// Package pgmigrate runs the migrations of the platform's tables, which it embeds, and those of an application. A
// migration yields to other sessions instead of blocking them, and works through a connection pooler.
//
// The package must not depend on the mappings of Concerns.
package pgmigrate

import (
	"cmp"
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/pressly/goose/v3"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

//go:embed migrations
var platformMigrations embed.FS

// The tables that record the applied migrations.
const (
	PlatformVersions    = "rkcy_migrations"
	ApplicationVersions = "rkcy_application_migrations" // not schema_migrations, which other frameworks use
)

const (
	// Client is the application_name of migration sessions, whose inserts the write guard allows. Migrations do not
	// use the guard's setting, because a connection pooler does not preserve it across transactions. A pooler can leak the
	// name to clients that set none, so the guard honors it only while Lock is held.
	Client = "rkcy migrate"
	// Lock is the advisory lock held while migrations run. The value is arbitrary, but
	// unlikely to be used by other programs.
	Lock = "8244792916009641842"
	// tryMigrationLock tries to acquire Lock for the current transaction, and disables the
	// server's idle and transaction timeouts for that transaction.
	tryMigrationLock = `SELECT pg_try_advisory_xact_lock(` + Lock +
		`), set_config('idle_in_transaction_session_timeout', '0', true),
CASE WHEN current_setting('transaction_timeout', true) IS NOT NULL THEN set_config('transaction_timeout', '0', true) END`
)

// downSection matches the "+goose Down" annotation. Up runs only the statements before it.
var downSection = regexp.MustCompile(`(?im)^--\s*\+goose\s+down\b`)

// Up runs the platform's pending migrations and then the application's. migrations contains
// goose files named NNNNN_name.sql, and may be nil. Up returns the migrations that it applied,
// even on error. It is idempotent and safe to run from several processes at once. If a pending
// migration is an unfinished draft, or changes a session that a connection pooler shares, Up
// fails without running any. So it does, with ErrDiverged, if a file is not equivalent to what
// was applied in its place.
//
// A migration that cannot get a lock is retried until ctx is done, and logs the sessions that block it.
func Up(ctx context.Context, dsn string, migrations fs.FS, logger *slog.Logger) (applied []string, err error) {
	return UpReviewed(ctx, dsn, migrations, logger, nil)
}

// UpReviewed is like Up, but lets reviewer, unless it is nil, refuse the application's migrations.
func UpReviewed(ctx context.Context, dsn string, migrations fs.FS, logger *slog.Logger, reviewer Reviewer) (applied []string, err error) {
	logger = cmp.Or(logger, slog.New(slog.DiscardHandler))
	err = withHistories(ctx, dsn, migrations, func(pool *pgxpool.Pool, m *migrator, own, app *migrationHistory) error {
		return withMigrationLock(ctx, pool, func(ctx context.Context, pooled bool) error {
			pending, err := pendingFiles(ctx, pool, own, app)
			if err != nil {
				return err
			}
			if err := checkPending(pending, pooled); err != nil {
				return err
			}
			return ReportBlockers(ctx, pool, logger, func() (err error) {
				if applied, err = runPending(ctx, m, own.provider); err != nil {
					return err
				}
				if reviewer != nil {
					m.review, err = newReview(ctx, pool, reviewer, app)
					if err != nil {
						return err
					}
					app.review = m.review
				}
				more, err := runPending(ctx, m, app.provider)
				applied = append(applied, more...)
				return err
			})
		})
	})
	return applied, err
}

// runPending runs the pending migrations, and returns the names of the applied ones, even on error.
func runPending(ctx context.Context, m *migrator, p *goose.Provider) (applied []string, err error) {
	if p == nil { // the application has no migrations
		return nil, nil
	}
	err = RetryLocks(ctx, func(limit string) error {
		m.limit = limit
		results, err := p.Up(ctx)
		if partial, ok := errors.AsType[*goose.PartialError](err); ok {
			results = partial.Applied
			if partial.Failed != nil && partial.Failed.Source != nil {
				err = fmt.Errorf("migration %s: %w", partial.Failed.Source.Path, partial.Err)
			}
		}
		for _, r := range results {
			applied = append(applied, r.Source.Path)
		}
		return err
	})
	return applied, err
}

// checkPending returns an error if a pending migration contains a line that Draft marked for manual
// attention or, if pooled is true, a statement that changes the session.
func checkPending(pending []migrationFile, pooled bool) error {
	for _, file := range pending {
		for i, line := range strings.Split(file.text, "\n") {
			if left, ok := strings.CutPrefix(strings.TrimSpace(line), strings.TrimSpace(ByHand)); ok {
				return txn.Errorf(errcode.FailedPrecondition,
					"%s is an unfinished draft, so no migration was run. Resolve line %d by hand, then delete that line:%s",
					file.name, i+1, left)
			}
		}
		if pooled {
			if err := pgclient.RejectSessionState(upSection(file.text)); err != nil {
				return fmt.Errorf("no migration was run, because of %s: %w", file.name, err)
			}
		}
	}
	return nil
}

func pendingFiles(ctx context.Context, pool *pgxpool.Pool, histories ...*migrationHistory) (all []migrationFile, err error) {
	for _, h := range histories {
		pending, _, err := h.compare(ctx, pool)
		if err != nil {
			return nil, err
		}
		all = append(all, pending...)
	}
	return all, nil
}

func migrationNames(files []migrationFile) (names []string) {
	for _, file := range files {
		names = append(names, file.name)
	}
	return names
}

// Pending returns the migrations that Up would run.
func Pending(ctx context.Context, dsn string, migrations fs.FS) (names []string, err error) {
	err = withHistories(ctx, dsn, migrations, func(pool *pgxpool.Pool, _ *migrator, own, app *migrationHistory) error {
		pending, err := pendingFiles(ctx, pool, own, app)
		names = migrationNames(pending)
		return err
	})
	return names, err
}

// CheckDraftable returns an error unless the database has applied exactly the application's migrations. A draft would
// repeat the changes of a pending one. It would omit those of an unknown one, and could reuse its number.
func CheckDraftable(ctx context.Context, dsn string, migrations fs.FS) error {
	return withHistories(ctx, dsn, migrations, func(pool *pgxpool.Pool, _ *migrator, _, app *migrationHistory) error {
		pending, unknown, err := app.compare(ctx, pool)
		switch {
		case len(unknown) > 0:
			return checkNoneLacking(unknown)
		case len(pending) > 0:
			return txn.Errorf(errcode.FailedPrecondition,
				"the database lacks %s, whose changes a draft would repeat; run \"db migrate\" first",
				strings.Join(migrationNames(pending), ", "))
		}
		return err
	})
}

// withHistories connects to a database, and calls do with the platform's own migrations and the application's.
func withHistories(
	ctx context.Context, dsn string, migrations fs.FS, do func(pool *pgxpool.Pool, m *migrator, own, app *migrationHistory) error,
) error {
	cfg, err := pgclient.ParseDSN(dsn)
	if err != nil {
		return txn.Errorf(errcode.InvalidArgument, "postgres: migrations: %w", err)
	}
	cfg.ConnConfig.RuntimeParams["application_name"] = Client
	pool, err := pgxpool.NewWithConfig(ctx, cfg)
	if err != nil {
		return fmt.Errorf("postgres: migrations: %w", err)
	}
	defer pool.Close()
	m := &migrator{Connector: stdlib.GetPoolConnector(pool)}
	db := sql.OpenDB(m)
	db.SetMaxIdleConns(0) // idle connections belong in the pool
	defer func() { _ = db.Close() }()
	if err := db.PingContext(ctx); err != nil {
		return pgclient.Unavailable(fmt.Errorf("postgres: migrations: the database cannot be reached: %w", pgclient.Describe(err)))
	}
	ownFiles, err := fs.Sub(platformMigrations, "migrations")
	if err != nil {
		return fmt.Errorf("postgres: migrations: %w", err)
	}
	own, ownErr := newMigrationHistory(db, PlatformVersions, ownFiles)
	app, appErr := newMigrationHistory(db, ApplicationVersions, migrations)
	if err := errors.Join(ownErr, appErr); err != nil {
		return fmt.Errorf("postgres: migrations: %w", err)
	}
	if err := do(pool, m, own, app); err != nil {
		if pgclient.IsDisconnect(err) {
			err = pgclient.Unavailable(err)
		}
		return fmt.Errorf("postgres: migrations: %w", err)
	}
	return nil
}

// withMigrationLock calls fn while a transaction on another connection holds Lock. It cancels
// the context of fn if that connection fails. The pooled argument of fn is true if the connection goes
// through a pooler.
//
// The transaction must never hold a snapshot while fn runs, because CREATE INDEX CONCURRENTLY would
// wait for it. It therefore uses READ COMMITTED, and runs only empty queries after it has the lock.
func withMigrationLock(ctx context.Context, pool *pgxpool.Pool, fn func(ctx context.Context, pooled bool) error) error {
	tx, err := lockMigrations(ctx, pool)
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = tx.Rollback(ctx) // if this fails, the connection is closed
	}()
	if err := pgclient.CheckSpare(ctx, pool, tx); err != nil {
		return pgclient.Describe(err)
	}
	pooled := pgclient.IsPooled(tx.Conn())
	held, cancel := context.WithCancel(ctx)
	var lost error
	var wg sync.WaitGroup
	wg.Go(func() {
		defer cancel()
		for lost == nil {
			if supervise.Sleep(held, time.Second) != nil {
				return
			}
			if err := tx.Conn().Ping(held); err != nil && held.Err() == nil {
				lost = err
			}
		}
	})
	err = fn(held, pooled)
	cancel()
	wg.Wait()
	if err != nil && lost != nil {
		return txn.Errorf(errcode.Unavailable, "the connection that held the migration lock failed; run the migrations again: %w", lost)
	}
	return err
}

// lockMigrations returns a transaction that holds Lock. It polls instead of blocking, because
// a CREATE INDEX CONCURRENTLY in the lock holder's migration would wait for the blocked statement.
func lockMigrations(ctx context.Context, pool *pgxpool.Pool) (pgx.Tx, error) {
	for {
		tx, err := pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
		if err != nil {
			return nil, pgclient.Unavailable(fmt.Errorf("lock: %w", pgclient.Describe(err)))
		}
		// Use the simple protocol. With the extended protocol, the statement's portal would keep its
		// snapshot.
		locked, err := pgclient.QueryText(ctx, tx.Conn().PgConn(), tryMigrationLock)
		if locked == "t" {
			return tx, nil
		}
		if err := errors.Join(err, tx.Rollback(ctx)); err != nil {
			return nil, pgclient.Unavailable(fmt.Errorf("lock: %w", pgclient.Describe(err)))
		}
		if supervise.Sleep(ctx, 50*time.Millisecond) != nil {
			return nil, fmt.Errorf("another process is running migrations: %w", ctx.Err())
		}
	}
}

// ByHand prefixes each line of a draft that needs manual attention. Up rejects a migration
// that contains such a line.
const ByHand = "-- To be done by hand: "
