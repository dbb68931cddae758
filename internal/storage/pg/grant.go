package pg

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Roles names the database roles. Migration owns the tables. Storage writes rows. Read is the
// read-only role for processors and other readers.
type Roles struct{ Migration, Storage, Read string }

// GrantsOnSchema returns the statements that the owner of the public schema must run once, before
// the first migration.
func GrantsOnSchema(r Roles) []string {
	return []string{
		// Databases created before PostgreSQL 15 allow every role to create tables.
		"REVOKE CREATE ON SCHEMA public FROM PUBLIC",
		fmt.Sprintf("GRANT USAGE, CREATE ON SCHEMA public TO %s", role(r.Migration)),
		fmt.Sprintf("GRANT USAGE ON SCHEMA public TO %s, %s", role(r.Storage), role(r.Read)),
	}
}

// Grants returns the statements that the Migration role must run after each migration. They give
// the other roles the minimum privileges that they need.
func Grants(mappings []rkcyimpl.Mapping, r Roles) []string {
	tables := map[string]bool{}
	for _, m := range mappings {
		tables[pgtable.NameOf(m)] = true
	}
	written := strings.Join(slices.Concat(slices.Sorted(maps.Keys(tables)), stateTables), ", ")
	position := strings.Join(positionTables, ", ")
	both := role(r.Storage) + ", " + role(r.Read)
	return []string{
		fmt.Sprintf("GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO %s", written, role(r.Storage)),
		fmt.Sprintf("GRANT SELECT, INSERT, UPDATE ON %s TO %s", position, role(r.Storage)),
		fmt.Sprintf("GRANT SELECT ON %s, %s, %s TO %s", written, position, insertionTable, role(r.Read)),
		fmt.Sprintf("GRANT SELECT ON %s TO %s", insertionTable, role(r.Storage)),
		fmt.Sprintf("GRANT SELECT ON %s TO %s", pgmigrate.PlatformVersions, both),
		// An application without migrations lacks this table.
		fmt.Sprintf("DO $$ BEGIN GRANT SELECT ON %s TO %s; EXCEPTION WHEN undefined_table THEN NULL; END $$",
			pgmigrate.ApplicationVersions, both),
	}
}

// notGranted is the SQLSTATE of the warning that a GRANT had no effect because the grantor lacks
// the privilege.
const notGranted = "01007"

// Grant runs statements in one transaction. It fails if any GRANT has no effect.
func Grant(ctx context.Context, dsn string, statements []string) error {
	pool, err := pgclient.ParseDSN(dsn)
	if err != nil {
		return txn.Errorf(errcode.InvalidArgument, "postgres: grant: %w", err)
	}
	cfg := pool.ConnConfig
	var without string // the warning from a GRANT that had no effect
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.Code == notGranted {
			without = n.Message
		}
	}
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return grantError(err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		for _, s := range statements {
			if _, err := tx.Exec(ctx, s); err != nil {
				return fmt.Errorf("%s: %w", s, err)
			}
			if without != "" {
				return txn.Errorf(errcode.FailedPrecondition, "%s: permission denied: %s", s, without)
			}
		}
		return nil
	})
	if err != nil {
		return grantError(err)
	}
	return nil
}

// role quotes a role name.
func role(name string) string { return pgx.Identifier{name}.Sanitize() }

func grantError(err error) error {
	if txn.CodeOf(err) == errcode.FailedPrecondition {
		return err // created by Grant, not by the database
	}
	err = fmt.Errorf("postgres: grant: %w", pgclient.Describe(err))
	if c := pgclient.Classify(err); c == pgclient.ClassUnavailable || c == pgclient.ClassRetry {
		return pgclient.Unavailable(err)
	}
	return txn.Errorf(errcode.FailedPrecondition, "%w", err)
}
