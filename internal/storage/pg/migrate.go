package pg

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/pressly/goose/v3"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

//go:embed migrations/*.sql
var platformMigrations embed.FS

const (
	platformVersions    = "rkcy_migrations"
	applicationVersions = "rkcy_application_migrations" // not schema_migrations, which other frameworks use
	// migrationLock is the advisory lock held while migrations run. The value is arbitrary, but
	// unlikely to be used by other programs.
	migrationLock = 0x726b6379_6d696772
)

// Migrate runs the platform's pending migrations and then the application's. migrations contains
// goose files named NNNNN_name.sql, and may be nil. Migrate returns the migrations that it applied,
// even on error. It is idempotent and safe to run from several processes at once. If a pending
// migration is an unfinished draft, Migrate fails without running any.
func Migrate(ctx context.Context, dsn string, migrations fs.FS, logger *slog.Logger) (applied []string, err error) {
	err = withProviders(ctx, dsn, migrations, logger, func(db *sql.DB, providers []*goose.Provider) error {
		unlock, err := lockMigrations(ctx, db)
		if err != nil {
			return err
		}
		defer unlock()
		if err := rejectUnfinished(ctx, providers[1:], migrations); err != nil { // the first is the platform's
			return err
		}
		for _, p := range providers {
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
			if err != nil {
				return err
			}
		}
		return nil
	})
	return applied, err
}

// rejectUnfinished returns an error if a pending migration contains a line that Draft marked for
// manual attention.
func rejectUnfinished(ctx context.Context, providers []*goose.Provider, migrations fs.FS) error {
	for _, p := range providers {
		status, err := p.Status(ctx)
		if err != nil {
			return err
		}
		for _, s := range status {
			if s.State != goose.StatePending {
				continue
			}
			text, err := fs.ReadFile(migrations, s.Source.Path)
			if err != nil {
				return err
			}
			for i, line := range strings.Split(string(text), "\n") {
				if left, ok := strings.CutPrefix(strings.TrimSpace(line), strings.TrimSpace(byHand)); ok {
					return txn.Errorf(errcode.FailedPrecondition, "%s is an unfinished draft, so no migration was run. Resolve line %d by hand, then delete that line:%s", s.Source.Path, i+1, left)
				}
			}
		}
	}
	return nil
}

// Pending returns the migrations that Migrate would run.
func Pending(ctx context.Context, dsn string, migrations fs.FS) (pending []string, err error) {
	err = withProviders(ctx, dsn, migrations, nil, func(db *sql.DB, providers []*goose.Provider) error {
		tables := []string{platformVersions, applicationVersions}
		for i, p := range providers {
			// Status would create the version table, and Pending must not modify the database.
			var there bool
			if err := db.QueryRowContext(ctx, "SELECT to_regclass($1) IS NOT NULL", tables[i]).Scan(&there); err != nil {
				return err
			}
			if !there {
				for _, s := range p.ListSources() {
					pending = append(pending, s.Path)
				}
				continue
			}
			status, err := p.Status(ctx)
			if err != nil {
				return err
			}
			for _, s := range status {
				if s.State == goose.StatePending {
					pending = append(pending, s.Source.Path)
				}
			}
		}
		return nil
	})
	return pending, err
}

func withProviders(
	ctx context.Context, dsn string, migrations fs.FS, logger *slog.Logger, do func(*sql.DB, []*goose.Provider) error,
) error {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	cfg, err := ParseDSN(dsn)
	if err != nil {
		return txn.Errorf(errcode.InvalidArgument, "postgres: migrations: %w", err)
	}
	cfg.ConnConfig.RuntimeParams["application_name"] = migrationClient
	pool, err := pgxpool.NewWithConfig(ctx, cfg)
	if err != nil {
		return fmt.Errorf("postgres: migrations: %w", err)
	}
	defer pool.Close()
	db := stdlib.OpenDBFromPool(pool)
	defer func() { _ = db.Close() }()
	if err := db.PingContext(ctx); err != nil {
		return unavailable(fmt.Errorf("postgres: migrations: the database cannot be reached: %w", Describe(err)))
	}
	own, err := fs.Sub(platformMigrations, "migrations")
	if err != nil {
		return fmt.Errorf("postgres: migrations: %w", err)
	}
	var providers []*goose.Provider
	for _, source := range []struct {
		files fs.FS
		table string
	}{{own, platformVersions}, {migrations, applicationVersions}} {
		if source.files == nil {
			continue
		}
		p, err := goose.NewProvider(goose.DialectPostgres, db, source.files,
			goose.WithTableName(source.table), goose.WithDisableGlobalRegistry(true), goose.WithSlog(logger))
		if errors.Is(err, goose.ErrNoMigrations) {
			continue
		}
		if err != nil {
			return fmt.Errorf("postgres: migrations: %w", err)
		}
		providers = append(providers, p)
	}
	if err := do(db, providers); err != nil {
		return fmt.Errorf("postgres: migrations: %w", err)
	}
	return nil
}

// lockMigrations acquires migrationLock. It polls instead of blocking, because a CREATE INDEX
// CONCURRENTLY in the lock holder's migration would wait for the blocked statement.
func lockMigrations(ctx context.Context, db *sql.DB) (unlock func(), err error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	for {
		var locked bool
		if err := conn.QueryRowContext(ctx, "SELECT pg_try_advisory_lock($1)", int64(migrationLock)).Scan(&locked); err != nil {
			return nil, errors.Join(fmt.Errorf("lock: %w", err), conn.Close())
		}
		if locked {
			break
		}
		select {
		case <-ctx.Done():
			return nil, errors.Join(fmt.Errorf("another process is running migrations: %w", ctx.Err()), conn.Close())
		case <-time.After(50 * time.Millisecond):
		}
	}
	return func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_, _ = conn.ExecContext(ctx, "SELECT pg_advisory_unlock($1)", int64(migrationLock))
		_ = conn.Close()
	}, nil
}
