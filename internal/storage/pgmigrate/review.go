package pgmigrate

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

// Reviewer can refuse a new migration of the application for its effects, which only running it reveals. The methods
// get the migration's connection, so they see what it has yet to commit, and an error rolls that back.
type Reviewer interface {
	// Begin is called once, before any migration runs.
	Begin(ctx context.Context, conn *pgx.Conn) error
	// Statement must call run, which executes sql.
	Statement(ctx context.Context, conn *pgx.Conn, sql string, run func() error) error
	// Unreviewable is called before a script that commits by itself, so that its effects cannot be rolled back.
	Unreviewable(ctx context.Context, sql string) error
	// Schema is called before a migration commits, or each of its statements if it has no transaction. later holds the
	// statements of the pending migrations that follow.
	Schema(ctx context.Context, conn *pgx.Conn, later string) error
}

// replayComment is the comment on the table PlatformVersions of a restored database. It is no row, because the backup
// may predate any table that could hold one.
const replayComment = "restored; replays migrations up to "

// MarkRestored records that a database has been restored by a program with the given migrations. Those that it lacks have
// run before, on the database that it replaces, so no Reviewer gets to refuse them.
func MarkRestored(ctx context.Context, dsn string, migrations fs.FS) error {
	return withHistories(ctx, dsn, migrations, func(pool *pgxpool.Pool, _ *migrator, _, app *migrationHistory) error {
		last := slices.Max(append(slices.Collect(maps.Keys(app.files)), 0))
		_, err := pool.Exec(ctx, fmt.Sprintf("COMMENT ON TABLE %s IS '%s%d'", PlatformVersions, replayComment, last))
		return err
	})
}

// review runs the application's migrations past a Reviewer. Only one goroutine may use it.
type review struct {
	Reviewer
	// pending lists the migrations that have yet to finish. The first one is running.
	pending []migrationFile
	// replayed is the number of the last migration that is exempt; see MarkRestored.
	replayed int64
	begun    bool
	// conn is the connection of the running migration, or nil if that has not run a reviewed statement.
	conn *pgx.Conn
}

func newReview(ctx context.Context, pool *pgxpool.Pool, reviewer Reviewer, app *migrationHistory) (*review, error) {
	pending, _, err := app.compare(ctx, pool)
	if err != nil {
		return nil, err
	}
	r := &review{Reviewer: reviewer, pending: pending}
	var number string
	err = pool.QueryRow(ctx, `SELECT coalesce(substring(obj_description(to_regclass($1), 'pg_class') FROM $2), '0')`,
		PlatformVersions, "^"+replayComment+`(\d+)$`).Scan(&number)
	if err == nil {
		r.replayed, err = strconv.ParseInt(number, 10, 64)
	}
	return r, err
}

// active reports whether the running migration is reviewed. r may be nil.
func (r *review) active() bool {
	return r != nil && len(r.pending) > 0 && r.pending[0].number > r.replayed
}

// begin shows the Reviewer the state before the first migration that it reviews. conn must not be in a transaction.
func (r *review) begin(ctx context.Context, conn *pgx.Conn) error {
	if !r.active() || r.begun {
		return nil
	}
	err := r.Begin(ctx, conn)
	r.begun = err == nil
	return err
}

func (r *review) schema(ctx context.Context, conn *pgx.Conn) error {
	later := ""
	for _, file := range r.pending[1:] {
		later += upSection(file.text) + "\n"
	}
	return r.Schema(ctx, conn, later)
}

// finish is called before a migration is recorded as applied. r may be nil.
func (r *review) finish(ctx context.Context) error {
	if r == nil {
		return nil
	}
	conn := r.conn
	r.conn = nil
	if conn == nil || conn.PgConn().TxStatus() == 'I' { // without a transaction, each statement has been checked
		return nil
	}
	return r.schema(ctx, conn)
}

// applied is called when a migration has been recorded as applied. r may be nil.
func (r *review) applied(number int64) {
	if r != nil {
		r.pending = slices.DeleteFunc(r.pending, func(f migrationFile) bool { return f.number <= number })
	}
}

// control matches the outline of a statement that controls the transaction or the session, and changes no table.
var control = regexp.MustCompile(`^(?:BEGIN|START|COMMIT|END|ROLLBACK|ABORT|SAVEPOINT|RELEASE|SET|RESET) `)

// delimiter matches the outline of a statement that begins or commits a transaction.
var delimiter = regexp.MustCompile(`^(?:BEGIN|START|COMMIT|END) `)

var commit = regexp.MustCompile(`(?i)\b(?:COMMIT|END)\b`)

// statement calls run, which executes sql, and reviews the effects. atomic is true if the migration is one transaction.
// If conn is not in a transaction, statement wraps sql in one, so that it can be undone.
func (r *review) statement(ctx context.Context, conn *pgx.Conn, sql string, atomic bool, run func() error) error {
	if !r.active() {
		return run()
	}
	r.conn = conn
	var changes, delimits bool
	for _, s := range pgclient.SplitStatements(sql) {
		changes = changes || !control.MatchString(s.Outline())
		delimits = delimits || delimiter.MatchString(s.Outline())
	}
	idle := conn.PgConn().TxStatus() == 'I'
	switch {
	case !changes && !idle && commit.MatchString(sql): // it ends the migration's transaction early
		if err := r.schema(ctx, conn); err != nil {
			return err
		}
		return run()
	case !changes: // a query of ours must not precede SET TRANSACTION
		return run()
	case delimits:
		return r.unreviewable(ctx, sql, run)
	case idle:
		return pgx.BeginFunc(ctx, conn, func(pgx.Tx) error { return r.statement(ctx, conn, sql, false, run) })
	}
	if err := r.Statement(ctx, conn, sql, run); err != nil || atomic {
		return err
	}
	return r.schema(ctx, conn)
}

// unreviewable calls run, which executes a script that cannot be rolled back, unless the Reviewer refuses its text.
func (r *review) unreviewable(ctx context.Context, sql string, run func() error) error {
	if r.active() {
		if err := r.Unreviewable(ctx, sql); err != nil {
			return err
		}
	}
	return run()
}

// concurrentIndex reviews an index that has been built concurrently, and drops it if it is refused.
func (r *review) concurrentIndex(ctx context.Context, conn *pgx.Conn, index, table string) error {
	if !r.active() {
		return nil
	}
	refusal := r.schema(ctx, conn)
	if !errors.Is(refusal, ErrRefused) {
		return refusal
	}
	return errors.Join(refusal, dropIndex(ctx, conn, index, table, true))
}

// ErrRefused must be wrapped by the error with which Reviewer.Schema refuses a migration.
var ErrRefused = errors.New("the model does not allow for what it adds")
