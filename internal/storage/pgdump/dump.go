// Package pgdump writes, reads and restores dumps of a whole database, with pg_dump and pg_restore.
//
// The package must not depend on the tables that the database has.
package pgdump

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// MajorVersion is the SQL expression for the major version of the server.
	MajorVersion   = `current_setting('server_version_num')::integer / 10000`
	exportSnapshot = `SELECT pg_export_snapshot(), ` + MajorVersion

	// transactionTimeoutSince is the first major version with the setting transaction_timeout. From
	// that version on, pg_restore sets it unconditionally, which an older server rejects.
	transactionTimeoutSince = 17

	// selectRelation returns a table, view or sequence that belongs neither to the system nor to an
	// extension.
	selectRelation = `SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname !~ '^pg_' AND n.nspname <> 'information_schema' AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') ORDER BY 1 LIMIT 1`
)

// ErrNotEmpty means that a dump cannot be restored because the database already has tables.
var ErrNotEmpty = errors.New("the database is not empty")

// Database is a database to dump or to restore.
type Database struct {
	Pool *pgxpool.Pool
	// DSN is the address of Pool.
	DSN string
}

// Dump writes the whole database to a file in pg_dump's custom format, and returns the major version of pg_dump. work must
// begin a transaction with a snapshot, which the file will contain. Its queries therefore describe the file.
func (d Database) Dump(ctx context.Context, work *pgx.Batch, file string) (version int, err error) {
	if err := d.checkOwnSessions(ctx); err != nil {
		return 0, err
	}
	conn, err := d.Pool.Acquire(ctx)
	if err != nil {
		return 0, pgclient.Unavailable(fmt.Errorf("postgres: %w", pgclient.Describe(err)))
	}
	defer conn.Release() // the pool closes the connection, which ends the transaction
	var snapshot string
	work.Queue(exportSnapshot).QueryRow(func(row pgx.Row) error { return row.Scan(&snapshot, &version) })
	if err := conn.SendBatch(ctx, work).Close(); err != nil {
		return 0, fmt.Errorf("postgres: export a snapshot: %w", pgclient.Describe(err))
	}
	path, version, err := pgclient.FindProgram(ctx, "pg_dump", version)
	if err != nil {
		return 0, txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	// Omit logical replication subscriptions, because their connection strings can contain passwords.
	return version, pgclient.RunProgram(ctx, d.DSN, path, "--format=custom", "--no-subscriptions", "--snapshot="+snapshot, "--file="+file)
}

// File is a file from Dump.
type File struct {
	Path string
	// Version is the major version of the pg_dump that wrote the file.
	Version int
}

// ReadRows calls fn with each row of a table, in the text format of COPY.
func (f File) ReadRows(ctx context.Context, table string, fn func(row []byte) error) error {
	path, _, err := pgclient.FindProgram(ctx, "pg_restore", f.Version)
	if err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	var script, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, path, "--data-only", "--table="+table, "--file=-", "--", f.Path)
	cmd.Stdout, cmd.Stderr = &script, &stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w: %s", path, err, bytes.TrimSpace(stderr.Bytes()))
	}
	_, rows, _ := bytes.Cut(script.Bytes(), []byte(" FROM stdin;\n"))
	for row := range bytes.Lines(rows) {
		row = bytes.TrimSuffix(row, []byte("\n"))
		if string(row) == `\.` {
			break
		}
		if err := fn(row); err != nil {
			return fmt.Errorf("read %s in %s: %w", table, f.Path, err)
		}
	}
	return nil
}

// CheckEmpty returns an error that wraps ErrNotEmpty if the database has a table, view or sequence.
func (d Database) CheckEmpty(ctx context.Context) error {
	var name string
	switch err := d.Pool.QueryRow(ctx, selectRelation).Scan(&name); {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return pgclient.SchemaError(err)
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"%w: it has the relation %s; create a new database, and do not run \"db migrate\" before the restore",
		ErrNotEmpty, name)
}

// CheckRestore returns an error if Restore would reject a dump that the given major version of pg_dump
// has written.
func (d Database) CheckRestore(ctx context.Context, version int) error {
	_, err := d.prepareRestore(ctx, version)
	return err
}

// prepareRestore checks that a dump written by the given major version of pg_dump can be restored to the database,
// and returns the path of the pg_restore program to use.
func (d Database) prepareRestore(ctx context.Context, version int) (string, error) {
	if err := d.CheckEmpty(ctx); err != nil {
		return "", err
	}
	path, version, err := pgclient.FindProgram(ctx, "pg_restore", version)
	if err != nil {
		return "", txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	if err := d.CheckClientVersion(ctx, version); err != nil {
		return "", err
	}
	return path, d.checkOwnSessions(ctx)
}

// CheckClientVersion returns an error with the code FailedPrecondition if the given major version of
// pg_restore cannot restore to the database's server. A dump needs a pg_restore that is at least as new as
// the pg_dump that wrote it.
func (d Database) CheckClientVersion(ctx context.Context, client int) error {
	var server int
	if err := d.Pool.QueryRow(ctx, "SELECT "+MajorVersion).Scan(&server); err != nil {
		return pgclient.Unavailable(fmt.Errorf("postgres: %w", pgclient.Describe(err)))
	}
	if server < transactionTimeoutSince && client >= transactionTimeoutSince {
		return txn.Errorf(errcode.FailedPrecondition, "pg_restore %d cannot restore to PostgreSQL %d; "+
			"take and restore backups with the client programs of PostgreSQL %[2]d, "+
			"or restore to a server of version %[1]d", client, server)
	}
	return nil
}

// Restore loads a file from Dump into an empty database, in one transaction. The connecting role owns
// the restored objects. Privileges are not restored, because their roles may not exist on this server.
func (d Database) Restore(ctx context.Context, file string, version int) error {
	path, err := d.prepareRestore(ctx, version)
	if err != nil {
		return err
	}
	if err := pgclient.RunProgram(ctx, d.DSN, path, "--single-transaction", "--no-owner", "--no-privileges",
		"--no-tablespaces", "--", file); err != nil {
		return err
	}
	if _, err := d.Pool.Exec(ctx, "ANALYZE"); err != nil { // a dump contains no planner statistics
		return fmt.Errorf("postgres: the database is restored, but ANALYZE has failed; run that statement yourself: %w",
			pgclient.Describe(err))
	}
	return nil
}

// checkOwnSessions returns an error if the database's connections share their server sessions, as they do
// behind a pooler in transaction mode. pg_dump and pg_restore clear the search path of their session,
// which would break the platform's statements on every connection that gets that session later.
func (d Database) checkOwnSessions(ctx context.Context) error {
	var conns [2]*pgconn.PgConn
	for i := range conns {
		conn, err := d.Pool.Acquire(ctx)
		if err != nil {
			return pgclient.Unavailable(fmt.Errorf("postgres: %w", pgclient.Describe(err)))
		}
		defer conn.Release()
		if !pgclient.IsPooled(conn.Conn()) {
			return nil
		}
		conns[i] = conn.Conn().PgConn()
	}
	var backends [2]string
	for round := range 30 {
		i := round % 3 / 2 // use the connections in the order 0, 0, 1, because strict alternation would hide a round-robin pooler
		pid, err := pgclient.QueryText(ctx, conns[i], "SELECT pg_backend_pid()")
		if err != nil {
			return pgclient.Unavailable(fmt.Errorf("postgres: %w", pgclient.Describe(err)))
		}
		if pid == backends[1-i] || backends[i] != "" && pid != backends[i] {
			return txn.Errorf(errcode.FailedPrecondition, "%s leads to a connection pooler in transaction mode, "+
				"where pg_dump and pg_restore would change the sessions of other clients; "+
				"use the address of the server itself for this command: set it as the database's dsn in a copy of the "+
				"platform file or, for the primary, in RKCY_POSTGRES_DSN", pgclient.Redact(d.DSN))
		}
		backends[i] = pid
	}
	return nil
}
