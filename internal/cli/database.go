package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func newDatabase(app node.Application) *cobra.Command {
	cmd := group("db", "Migrate, verify, back up and restore the databases (storage targets)")
	cmd.AddCommand(mergeModes(mode{"", newMigrate(app)}, mode{"check", newSchemaCheck(app)}),
		newDraft(app), newGrants(app), newDatabaseRestore(app), newSQL(app), newEject(app))
	return cmd
}

func newMigrate(app node.Application) *cobra.Command {
	var restored bool
	cmd := targetCommand(app, "migrate",
		"Apply pending migrations to every storage target, and guard its tables against writes by other programs", false,
		func(ctx context.Context, t targetSession) error {
			if restored {
				if err := pg.MarkRestored(ctx, t.Target, app.Migrations); err != nil {
					return err
				}
			}
			if err := t.migrate(ctx, app); err != nil {
				return err
			}
			for _, warning := range t.warnings(ctx) {
				t.printf("warning: %s", warning)
			}
			return nil
		})
	cmd.Flags().BoolVar(&restored, "restored", false,
		"the database was restored without \"db restore\", or its log is lost: replay migrations that have run before,\n"+
			"even if they change stored values or add constraints")
	// A migration may have to outwait a report, or build a large index. Warnings say what it waits for.
	for name, value := range map[string]string{"timeout": time.Hour.String(), "log-level": "warn"} {
		f := cmd.Flags().Lookup(name)
		f.DefValue = value
		_ = f.Value.Set(value) // the values are valid
	}
	return cmd
}

// migrate applies the pending migrations, checks the resulting schema and installs the write guards.
func (t targetSession) migrate(ctx context.Context, app node.Application) error {
	// This refuses a release before anything has changed. RecordModels repeats the check, so a failure to make it can be
	// left to the next steps, which explain it better.
	if err := pg.CheckStored(ctx, t.Target); errors.Is(err, pg.ErrMisread) {
		return err
	}
	before, _ := t.Position(ctx) // a new database has none
	applied, err := t.up(ctx, app)
	if err != nil {
		return err
	}
	for _, name := range applied {
		t.printf("applied %s", name)
	}
	err = pg.CheckCurrent(ctx, t.Target, app.Migrations)
	if errors.Is(err, pg.ErrUnguarded) { // the schema is complete, so the tables are known to be the platform's
		if err = pg.InstallGuards(ctx, t.Target); err == nil {
			err = pg.CheckCurrent(ctx, t.Target, app.Migrations)
		}
	}
	if err != nil && !errors.Is(err, pg.ErrUnaccepted) { // that is the next step
		return err
	}
	reasons, err := pg.RecordModels(ctx, t.Target)
	if err != nil {
		return err
	}
	for _, reason := range reasons {
		t.printf("warning: %s", reason)
	}
	stale, err := awaitRebuilds(ctx, t.Target, before.Indexes)
	if err != nil {
		return err
	}
	for _, index := range stale {
		t.printf("warning: the rows of index %s may have changed, so the platform rebuilds it; "+
			"requests that need it fail until then", index)
	}
	t.printf("up to date")
	return nil
}

// warnings returns those of pg.Warnings and pg.CallWarnings, and one if "db draft" would add or drop an SQL index. The
// program runs either way, so a failure to find out, as for a role that may not create temporary tables, is no error either.
func (t targetSession) warnings(ctx context.Context) []string {
	warnings, _ := pg.Warnings(ctx, t.Target)
	if draft, _ := t.DraftIndexes(ctx); draft != "" {
		warnings = append(warnings, `the SQL indexes differ from those that the program needs; run "db draft"`)
	}
	return append(warnings, pg.CallWarnings(ctx, t.Target)...)
}

// newRetryRejected returns the mode "platform resume --rejected-rows".
func newRetryRejected(app node.Application) *cobra.Command {
	cmd := targetCommand(app, "resume", "Retry the rows that a database has rejected", true,
		func(ctx context.Context, t targetSession) error {
			before, err := t.RejectedRows(ctx)
			if err != nil {
				return err
			}
			left, err := t.RetryRejected(ctx)
			if err != nil {
				return err
			}
			for _, p := range left {
				t.printf("still rejected: %s", oneLine(pgclient.Redact(p.String())))
			}
			t.printf("%s written", plural(max(0, len(before)-len(left)), "instance"))
			if len(left) > 0 {
				return txn.Errorf(errcode.FailedPrecondition, "the database still rejects %s", plural(len(left), "instance"))
			}
			return nil
		})
	cmd.Long = `Retry the rows that a database has rejected.

A database can reject a row because of a constraint, a trigger or an index. The storage
worker then saves the row and the error in a separate table, and continues with other rows.
Transactions still see the committed state of the affected instance.

The "status" command reports rejected rows. Storage workers retry them every
minute; this flag retries them immediately.`
	return cmd
}

// Values of tablesStatus.State.
const (
	tablesOK          = "ok"
	tablesDifferent   = "different"
	tablesUnavailable = "unavailable"
)

// tablesStatus is the result of checking the schema of one storage target.
type tablesStatus struct {
	Target string `json:"target"`
	// State is ok, different or unavailable.
	State string `json:"state"`
	// Error describes the mismatch or the connection failure.
	Error string `json:"error,omitempty"`
	// Warnings describes the differences with which the program can run.
	Warnings []string `json:"warnings,omitempty"`
}

// newSchemaCheck returns the mode "db migrate --check".
func newSchemaCheck(app node.Application) *cobra.Command {
	all := []tablesStatus{}
	var asJSON bool
	const short = "Change nothing, and fail if a storage target needs a migration"
	cmd := targetCommand(app, "migrate", short, true, func(ctx context.Context, t targetSession) error {
		s := tablesStatus{Target: t.name, State: tablesOK}
		err := pg.CheckCurrent(ctx, t.Target, app.Migrations)
		switch {
		case err == nil:
			s.Warnings = t.warnings(ctx)
		case pgclient.IsUnavailable(err):
			s.State, s.Error = tablesUnavailable, pgclient.Redact(err.Error())
		default:
			s.State, s.Error = tablesDifferent, pgclient.Redact(err.Error())
		}
		all = append(all, s)
		return err
	})
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the result as JSON")
	examine := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := examine(cmd, args)
		if len(all) == 0 {
			return err
		}
		return errors.Join(err, write(cmd.OutOrStdout(), asJSON, all, func(w io.Writer) {
			for _, s := range all {
				if s.State == tablesOK {
					_, _ = terminal.Fprintf(w, "%s: the schema is up to date\n", s.Target)
				}
				for _, warning := range s.Warnings {
					_, _ = terminal.Fprintf(w, "%s: warning: %s\n", s.Target, warning)
				}
			}
		}))
	}
	return cmd
}

// hasTarget returns an error if cfg has no database, since a command that did nothing would appear
// to succeed.
func hasTarget(cfg platformfile.Config) error {
	if len(cfg.GetStorage().GetTargets()) == 0 {
		return usagef("no database is configured; set postgres://user:password@host:port/name in %s, "+
			"or in storage.targets in the platform file", platformfile.EnvPostgresDSN)
	}
	return nil
}

// primaryOf returns the primary storage target. cfg must have at least one target.
func primaryOf(cfg platformfile.Config) (*platformv1.Target, error) {
	primary := cfg.Primary()
	if primary == nil {
		primary = cfg.GetStorage().GetTargets()[0]
	}
	if primary.GetDsn() == "" {
		return primary, cfg.CheckServers()
	}
	return primary, nil
}

// withDatabase passes the callback a configuration that has at least one storage target. If no
// servers are specified and the working directory contains the data of a stopped embedded run, it
// starts that run's database for the duration of the call.
func (f *fileFlags) withDatabase(
	ctx context.Context, cmd *cobra.Command, app node.Application, do func(context.Context, platformfile.Config) error,
) (err error) {
	cfg, err := f.load(app)
	if err != nil {
		return err
	}
	if dir, ok := stoppedRunDir(app.Name); ok && !f.namesServers() {
		e, failed := startDatabase(ctx, app, dir, cmd.ErrOrStderr())
		if failed != nil {
			return failed
		}
		defer func() { err = errors.Join(err, e.stop()) }()
		useEmbeddedServers(&cfg, cfg.GetKafka().GetBootstrap(), e.dsn)
		return do(ctx, cfg)
	}
	if err := hasTarget(cfg); err != nil {
		return err
	}
	return do(ctx, cfg)
}

// targetSession is an open storage target. targetCommand passes one to its callback.
type targetSession struct {
	*pg.Target
	name, dsn string
	logger    *slog.Logger
	out       io.Writer
	// cfg is the platform that the target belongs to. If that is an embedded run whose broker is not running, stoppedRun is
	// its data directory. Only targetCommand and eachTarget set them.
	cfg        platformfile.Config
	stoppedRun string
}

// printf prints a line prefixed with the target's name.
func (t targetSession) printf(format string, args ...any) {
	_, _ = terminal.Fprintf(t.out, "%s: "+format+"\n", append([]any{t.name}, args...)...)
}

// withTarget opens a storage target for the duration of a call, and adds its name to the error of that call.
func withTarget(app node.Application, t *platformv1.Target, logger *slog.Logger, out io.Writer, do func(targetSession) error) error {
	target, err := openTarget(app, t, logger)
	if err != nil {
		return err
	}
	defer target.Close()
	if err := do(targetSession{Target: target, name: t.GetName(), dsn: t.GetDsn(), logger: logger, out: out}); err != nil {
		return fmt.Errorf("storage target %s: %w", t.GetName(), err)
	}
	return nil
}

// eachTarget calls withTarget for each storage target, until one fails.
func eachTarget(app node.Application, cfg platformfile.Config, logger *slog.Logger, out io.Writer, do func(targetSession) error) error {
	for _, t := range cfg.GetStorage().GetTargets() {
		err := withTarget(app, t, logger, out, func(s targetSession) error {
			s.cfg = cfg
			return do(s)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// targetCommand returns a command that runs the callback once for each storage target. If the every
// parameter is true, it continues after a failure; otherwise it stops at the first one.
func targetCommand(app node.Application, use, short string, every bool, do func(context.Context, targetSession) error) *cobra.Command {
	var file fileFlags
	var logs logFlags
	var timeout time.Duration
	cmd := &cobra.Command{
		Use: use, Short: short, Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			logger, err := logs.logger(cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
			defer cancel()
			dir, stopped := stoppedRunDir(app.Name)
			return file.withDatabase(ctx, cmd, app, func(ctx context.Context, cfg platformfile.Config) error {
				var errs []error
				for _, t := range cfg.GetStorage().GetTargets() {
					if t.GetDsn() == "" {
						return cfg.CheckServers()
					}
					err := withTarget(app, t, logger, cmd.OutOrStdout(), func(s targetSession) error {
						s.cfg = cfg
						if stopped && !file.namesServers() {
							s.stoppedRun = dir
						}
						return do(ctx, s)
					})
					errs = append(errs, err)
					if err != nil && !every {
						break
					}
				}
				return errors.Join(errs...)
			})
		},
	}
	file.add(cmd, app)
	logs.add(cmd, "error")
	cmd.Flags().DurationVar(&timeout, "timeout", time.Minute, "time limit for the command")
	return cmd
}

// openTarget opens a storage target, and reports a failure as a usage error.
func openTarget(app node.Application, t *platformv1.Target, logger *slog.Logger) (*pg.Target, error) {
	target, err := pg.Open(pg.Config{DSN: t.GetDsn(), Mappings: app.Mappings(), Signatures: app.Signatures(), Logger: logger})
	if err != nil {
		return nil, usagef("storage target %s: %w", t.GetName(), err)
	}
	return target, nil
}

// newGrants returns the command that prints or grants the privileges of the database roles.
func newGrants(app node.Application) *cobra.Command {
	var roles pg.Roles
	var apply bool
	cmd := targetCommand(app, "grants", "Show or grant the privileges that the database roles need", false,
		func(ctx context.Context, t targetSession) error {
			r := roles
			for _, d := range []struct {
				name *string
				what string
			}{{&r.Migration, "migration"}, {&r.Storage, "storage"}, {&r.Read, "read"}} {
				if *d.name == "" {
					*d.name = app.Name + "_" + d.what
				}
			}
			if r.Storage == r.Read || r.Storage == r.Migration || r.Read == r.Migration {
				return usagef("--migration-role, --storage-role and --read-role must name three different roles")
			}
			grants := pg.Grants(app.Mappings(), r)
			if apply {
				if err := pg.Grant(ctx, t.dsn, grants); err != nil && !pgclient.IsUnavailable(err) {
					return fmt.Errorf("%w; run \"db migrate\" first, and connect as the role that owns the tables", err)
				} else if err != nil {
					return err
				}
				t.printf("granted the privileges of %s and %s", r.Storage, r.Read)
				return nil
			}
			out := t.out
			_, _ = terminal.Fprintf(out,
				"-- %s: run once as the schema owner, after creating the roles with CREATE ROLE … LOGIN:\n", t.name)
			for _, g := range pg.GrantsOnSchema(r) {
				_, _ = terminal.Fprintf(out, "%s;\n", g)
			}
			_, _ = terminal.Fprintf(out, "-- run as %s after each \"db migrate\", or use --apply:\n", r.Migration)
			for _, g := range grants {
				_, _ = terminal.Fprintf(out, "%s;\n", g)
			}
			return nil
		})
	cmd.Long = `Show the privileges that the platform's three PostgreSQL roles need. The migration role
owns the tables. Storage workers use the storage role to write rows. Processors, edges and
the portal use the read role. To give a process its role, name that role as the user in the
process's connection string.

With --apply, the command grants the table privileges instead of printing them. To do so,
it must connect as the role that owns the tables.`
	flags := cmd.Flags()
	flags.StringVar(&roles.Migration, "migration-role", "",
		"name of the PostgreSQL role that owns the tables (default: "+app.Name+"_migration)")
	flags.StringVar(&roles.Storage, "storage-role", "",
		"name of the PostgreSQL role that storage workers use to write rows (default: "+app.Name+"_storage)")
	flags.StringVar(&roles.Read, "read-role", "",
		"name of the read-only PostgreSQL role that processors, edges and the portal use (default: "+app.Name+"_read)")
	flags.BoolVar(&apply, "apply", false, "grant the table privileges instead of printing them")
	return cmd
}
