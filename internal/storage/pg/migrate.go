package pg

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"regexp"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ErrChangesRows is wrapped by the error for a migration that changes stored values while that is not safe.
var ErrChangesRows = errors.New("it changes stored values behind the platform's back")

// Migrate runs the pending migrations as pgmigrate.Up does, but refuses two kinds of them before they commit:
//
//   - one that adds a constraint or a trigger that the model neither enforces nor accepts;
//   - one that changes stored values, unless checkStopped confirms that no process or log has older ones.
//
// It refuses nothing while a new or restored database replays the project's history, which was written for other models
// and under other rules.
func Migrate(ctx context.Context, t *Target, migrations fs.FS, checkStopped func(context.Context) error) ([]string, error) {
	// Each complete migration records the models, so only a new database has none.
	models, err := t.readModels(ctx)
	if err != nil {
		if _, explained := pgmigrate.Pending(ctx, t.cfg.DSN, migrations); explained != nil {
			return nil, explained
		}
		return nil, pgclient.SchemaError(err)
	}
	if models.Number == 0 {
		return pgmigrate.Up(ctx, t.cfg.DSN, migrations, t.cfg.Logger)
	}
	r := &migrationReviewer{mappings: t.cfg.Mappings, checkStopped: checkStopped}
	return pgmigrate.UpReviewed(ctx, t.cfg.DSN, migrations, t.cfg.Logger, r)
}

// MarkRestored calls pgmigrate.MarkRestored.
func MarkRestored(ctx context.Context, t *Target, migrations fs.FS) error {
	return pgmigrate.MarkRestored(ctx, t.cfg.DSN, migrations)
}

// migrationReviewer implements pgmigrate.Reviewer for Migrate.
type migrationReviewer struct {
	mappings     []rkcyimpl.Mapping
	checkStopped func(context.Context) error
	// initial describes the tables before the first migration, in the order of mappings. Only these can have cached rows.
	initial []*tableLayout
	// tolerated holds the problems that the tables had at that time.
	tolerated map[string]bool
}

func (r *migrationReviewer) Begin(ctx context.Context, conn *pgx.Conn) (err error) {
	r.initial, err = readLayouts(ctx, conn, r.mappings)
	if err != nil {
		return err
	}
	broken, err := r.constraints(ctx, conn)
	r.tolerated = map[string]bool{}
	for _, b := range broken {
		r.tolerated[b.problem.Error()] = true
	}
	return err
}

// constraints returns the constraints that the model neither enforces nor accepts.
func (r *migrationReviewer) constraints(ctx context.Context, conn *pgx.Conn) (broken []brokenRule, err error) {
	tables, err := catalog.ReadUncommitted(ctx, conn, mappedTables(r.mappings)...)
	if err != nil {
		return nil, err
	}
	for _, b := range brokenRulesOf(r.mappings, tables) {
		if b.constraint {
			broken = append(broken, b)
		}
	}
	return broken, nil
}

func (r *migrationReviewer) Schema(ctx context.Context, conn *pgx.Conn, later string) error {
	broken, err := r.constraints(ctx, conn)
	var errs []error
	for _, b := range broken {
		// A database that skips releases passes through states for which today's model says nothing.
		droppedLater := regexp.MustCompile(`(?i)\bDROP\s+(?:CONSTRAINT|INDEX|TRIGGER)\s+(?:CONCURRENTLY\s+)?(?:IF\s+EXISTS\s+)?"?` +
			regexp.QuoteMeta(b.rule.Name) + `\b`).MatchString(later)
		if !r.tolerated[b.problem.Error()] && !droppedLater {
			errs = append(errs, b.problem)
		}
	}
	if len(errs) > 0 {
		return txn.Errorf(errcode.FailedPrecondition, "%w, so the database could reject or change a row that has been committed:\n%w",
			pgmigrate.ErrRefused, errors.Join(errs...))
	}
	return err
}

func (r *migrationReviewer) Statement(ctx context.Context, conn *pgx.Conn, sql string, run func() error) error {
	before, err := readLayouts(ctx, conn, r.mappings)
	if err != nil {
		return err
	}
	if err := run(); err != nil {
		return err
	}
	after, err := readLayouts(ctx, conn, r.mappings)
	if err != nil {
		return err
	}
	// If a table has changed, the migration has locked it. A processor that starts after the check below can therefore
	// load only the new rows.
	for i, m := range r.mappings {
		how, err := valuesChanged(ctx, conn, m, r.initial[i], before[i], after[i], sql)
		if err != nil {
			return err
		}
		if how != "" {
			return r.requireStopped(ctx, how)
		}
	}
	return r.checkGuard(ctx, conn, sql)
}

var (
	// readsGuard matches what a trigger of the application, or a copy of the guard, may safely do with its setting.
	readsGuard = regexp.MustCompile(`(?i)\bcurrent_setting\s*\(\s*'` + regexp.QuoteMeta(guardSetting) + `'`)
	// bypassesGuard matches the ways to write a table past its guard, even if the words are in a DO block.
	bypassesGuard = regexp.MustCompile(`(?i)\bDISABLE\s+TRIGGER\s+(?:ALL\b|USER\b|"?rkcy_)|\bsession_replication_role\b|` +
		regexp.QuoteMeta(guardSetting))
	// mayChangeType and mayConstrain match the other scripts that must not run unseen.
	mayChangeType = regexp.MustCompile(`(?is)\bALTER\s+TABLE\b[^;]*\bTYPE\b`)
	mayConstrain  = regexp.MustCompile(`(?is)\bALTER\s+TABLE\b[^;]*\bADD\b[^;]*\b(?:CHECK|UNIQUE|REFERENCES|EXCLUDE)\b|` +
		`\bCREATE\s+(?:OR\s+REPLACE\s+)?(?:UNIQUE|CONSTRAINT|TRIGGER)\b`)
)

// checkGuard requires a stopped platform if sql bypasses the write guard. Only its text shows a bypass that it ends again,
// and only the session shows one that an earlier statement or a function has begun. conn is nil if sql has yet to run.
func (r *migrationReviewer) checkGuard(ctx context.Context, conn *pgx.Conn, sql string) error {
	bypassed := bypassesGuard.MatchString(readsGuard.ReplaceAllString(sql, ""))
	if !bypassed && conn != nil {
		const inSession = `SELECT current_setting($1, true) IS NOT DISTINCT FROM 'on'
    OR current_setting('session_replication_role') = 'replica'`
		if err := conn.QueryRow(ctx, inSession, guardSetting).Scan(&bypassed); err != nil {
			return err
		}
	}
	if !bypassed {
		return nil
	}
	return r.requireStopped(ctx, "it disables the write guard, or sets "+guardSetting+" or session_replication_role")
}

func (r *migrationReviewer) Unreviewable(ctx context.Context, sql string) error {
	switch {
	case mayConstrain.MatchString(sql):
		return txn.Errorf(errcode.FailedPrecondition, "it adds a constraint or a trigger in a way that cannot be compared with the "+
			"model and undone; use a statement of its own, without BEGIN or COMMIT, and give a concurrently built index a name")
	case mayChangeType.MatchString(sql):
		return r.requireStopped(ctx, "it commits by itself, and changes a type")
	}
	return r.checkGuard(ctx, nil, sql)
}

func (r *migrationReviewer) requireStopped(ctx context.Context, how string) error {
	if err := r.checkStopped(ctx); err != nil {
		// The cause is not wrapped, or a disconnect of another session would pass for one of the migration.
		return txn.Errorf(errcode.FailedPrecondition, "%w (%s), and %s", ErrChangesRows, how, fmt.Sprint(err))
	}
	return nil
}
