package pg

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"os/exec"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/pgbin"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	majorVersion   = `current_setting('server_version_num')::integer / 10000`
	exportSnapshot = `SELECT pg_export_snapshot(), ` + majorVersion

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

// Dump writes the whole database to a file in pg_dump's custom format, and blocks no writer. It returns
// the position that the file contains, and the major version of pg_dump.
func Dump(ctx context.Context, t *Target, file string) (at sink.Position, version int, err error) {
	if err := checkOwnSessions(ctx, t); err != nil {
		return at, 0, err
	}
	conn, err := t.pool.Acquire(ctx)
	if err != nil {
		return at, 0, unavailable(fmt.Errorf("postgres: %w", Describe(err)))
	}
	defer conn.Release() // the pool closes the connection, which ends the transaction
	var snapshot string
	work := &pgx.Batch{}
	work.Queue(beginRead)
	work.Queue(exportSnapshot).QueryRow(func(row pgx.Row) error { return row.Scan(&snapshot, &version) })
	queueReadPosition(work, &at)
	if err := conn.SendBatch(ctx, work).Close(); err != nil {
		return at, 0, fmt.Errorf("postgres: export a snapshot: %w", Describe(err))
	}
	path, version, err := pgbin.Find(ctx, "pg_dump", version)
	if err != nil {
		return at, 0, txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	// Omit logical replication subscriptions, because their connection strings can contain passwords.
	return at, version, runClient(ctx, t.cfg.DSN, path, "--format=custom", "--no-subscriptions", "--snapshot="+snapshot, "--file="+file)
}

// DumpFile is a file from Dump, whose platform tables can be read without a restore.
type DumpFile struct {
	Path string
	// Version is the major version of the pg_dump that wrote the file.
	Version int
}

// Pending is like ReadPending.
func (d DumpFile) Pending(ctx context.Context) (pending []*rkcyv1.SuspendedVisit, err error) {
	err = d.readLastColumn(ctx, pendingTable, func(value []byte) error {
		next := &rkcyv1.SuspendedVisit{}
		pending = append(pending, next)
		return unmarshalBytea(value, next)
	})
	return pending, err
}

// CallTotals is like Target.CallTotals, but leaves out the end users.
func (d DumpFile) CallTotals(ctx context.Context) (map[string]protocol.CallTotals, error) {
	all := map[string]protocol.CallTotals{}
	return all, d.readRows(ctx, scheduledTotalTable, func(row []byte) error {
		var endUser, concern string
		var totals protocol.CallTotals
		_, err := fmt.Sscan(string(row), &endUser, &concern, &totals.Calls)
		if endUser == `\\x` { // an empty bytea
			all[concern] = totals
		}
		return err
	})
}

// PlatformCopy is like PlatformCopy.Read.
func (d DumpFile) PlatformCopy(ctx context.Context) (state *rkcyv1.PlatformSnapshot, err error) {
	err = d.readLastColumn(ctx, platformTable, func(value []byte) error {
		state = &rkcyv1.PlatformSnapshot{}
		return unmarshalBytea(value, state)
	})
	return state, err
}

// MissingErasures is like Eraser.MissingErasures.
func (d DumpFile) MissingErasures(ctx context.Context, ids []string) ([]string, error) {
	recorded := map[string]bool{}
	err := d.readLastColumn(ctx, erasureTable, func(id []byte) error {
		recorded[string(id)] = true
		return nil
	})
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return recorded[id] }), err
}

// readLastColumn calls fn with the last column of each row of a table, in the text format of COPY.
func (d DumpFile) readLastColumn(ctx context.Context, table string, fn func(value []byte) error) error {
	return d.readRows(ctx, table, func(row []byte) error { return fn(row[bytes.LastIndexByte(row, '\t')+1:]) })
}

// readRows calls fn with each row of a table, in the text format of COPY.
func (d DumpFile) readRows(ctx context.Context, table string, fn func(row []byte) error) error {
	path, _, err := pgbin.Find(ctx, "pg_restore", d.Version)
	if err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	var script, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, path, "--data-only", "--table="+table, "--file=-", "--", d.Path)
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
			return fmt.Errorf("read %s in %s: %w", table, d.Path, err)
		}
	}
	return nil
}

// unmarshalBytea decodes a message from a bytea value in the text format of COPY.
func unmarshalBytea(value []byte, m proto.Message) error {
	raw, err := hex.AppendDecode(nil, bytes.TrimPrefix(value, []byte(`\\x`)))
	return errors.Join(err, proto.Unmarshal(raw, m))
}

// CheckEmpty returns an error that wraps ErrNotEmpty if the database has a table, view or sequence.
func CheckEmpty(ctx context.Context, t *Target) error {
	var name string
	switch err := t.pool.QueryRow(ctx, selectRelation).Scan(&name); {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return schemaError(err)
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"%w: it has the relation %s; create a new database, and do not run \"db migrate\" before the restore",
		ErrNotEmpty, name)
}

// CheckRestore returns an error if Restore would reject a dump that the given major version of pg_dump
// has written.
func CheckRestore(ctx context.Context, t *Target, version int) error {
	_, err := prepareRestore(ctx, t, version)
	return err
}

// prepareRestore checks that a dump written by the given major version of pg_dump can be restored to the target,
// and returns the path of the pg_restore program to use.
func prepareRestore(ctx context.Context, t *Target, version int) (string, error) {
	if err := CheckEmpty(ctx, t); err != nil {
		return "", err
	}
	path, version, err := pgbin.Find(ctx, "pg_restore", version)
	if err != nil {
		return "", txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	if err := CheckClientVersion(ctx, t, version); err != nil {
		return "", err
	}
	return path, checkOwnSessions(ctx, t)
}

// CheckClientVersion returns an error with the code FailedPrecondition if the given major version of
// pg_restore cannot restore to the target's server. A dump needs a pg_restore that is at least as new as
// the pg_dump that wrote it.
func CheckClientVersion(ctx context.Context, t *Target, client int) error {
	var server int
	if err := t.pool.QueryRow(ctx, "SELECT "+majorVersion).Scan(&server); err != nil {
		return unavailable(fmt.Errorf("postgres: %w", Describe(err)))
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
func Restore(ctx context.Context, t *Target, file string, version int) error {
	path, err := prepareRestore(ctx, t, version)
	if err != nil {
		return err
	}
	if err := runClient(ctx, t.cfg.DSN, path, "--single-transaction", "--no-owner", "--no-privileges",
		"--no-tablespaces", "--", file); err != nil {
		return err
	}
	if _, err := t.pool.Exec(ctx, "ANALYZE"); err != nil { // a dump contains no planner statistics
		return fmt.Errorf("postgres: the database is restored, but ANALYZE has failed; run that statement yourself: %w", Describe(err))
	}
	return nil
}

// checkOwnSessions returns an error if the target's connections share their server sessions, as they do
// behind a pooler in transaction mode. pg_dump and pg_restore clear the search path of their session,
// which would break the platform's statements on every connection that gets that session later.
func checkOwnSessions(ctx context.Context, t *Target) error {
	var conns [2]*pgconn.PgConn
	for i := range conns {
		conn, err := t.pool.Acquire(ctx)
		if err != nil {
			return unavailable(fmt.Errorf("postgres: %w", Describe(err)))
		}
		defer conn.Release()
		if !isPooled(conn.Conn()) {
			return nil
		}
		conns[i] = conn.Conn().PgConn()
	}
	var backends [2]string
	for round := range 30 {
		i := round % 3 / 2 // use the connections in the order 0, 0, 1, because strict alternation would hide a round-robin pooler
		pid, err := queryText(ctx, conns[i], "SELECT pg_backend_pid()")
		if err != nil {
			return unavailable(fmt.Errorf("postgres: %w", Describe(err)))
		}
		if pid == backends[1-i] || backends[i] != "" && pid != backends[i] {
			return txn.Errorf(errcode.FailedPrecondition, "%s leads to a connection pooler in transaction mode, "+
				"where pg_dump and pg_restore would change the sessions of other clients; "+
				"use the address of the server itself for this command: set it as the target's dsn in a copy of the "+
				"platform file or, for the primary, in RKCY_POSTGRES_DSN", Redact(t.cfg.DSN))
		}
		backends[i] = pid
	}
	return nil
}
