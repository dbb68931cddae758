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
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func newDatabase(app node.Application) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "db",
		Short: "Make and check the tables of the storage targets",
		Args:  cobra.ArbitraryArgs,
		RunE:  edgecmd.Group,
	}
	cmd.AddCommand(newMigrate(app), newDatabaseStatus(app), newDraft(app), newGrants(app), newDatabaseResume(app), newSQL(app))
	return cmd
}

func newMigrate(app node.Application) *cobra.Command {
	return targetCommand(app, "migrate", "Bring the tables of every storage target up to date", false, func(ctx context.Context, t openedTarget) error {
		applied, err := pg.Migrate(ctx, t.dsn, app.Migrations, t.logger)
		if err != nil {
			return err
		}
		for _, name := range applied {
			t.say("applied %s", name)
		}
		if err := t.CheckSchema(ctx); err != nil && !pg.IsUnavailable(err) {
			return txn.Errorf(errcode.FailedPrecondition, "every migration has run, but something is missing; \"db draft\" writes the next one: %w", err)
		}
		t.say("up to date")
		return nil
	})
}

func newDatabaseResume(app node.Application) *cobra.Command {
	cmd := targetCommand(app, "resume", "Write the instances that are parked, since a database has refused their rows", true, func(ctx context.Context, t openedTarget) error {
		before, err := t.RejectedRows(ctx)
		if err != nil {
			return err
		}
		left, err := t.RetryRejected(ctx)
		if err != nil {
			return err
		}
		for _, p := range left {
			t.say("refused still: %s", oneLine(pg.Redact(p.String())))
		}
		t.say("%s written", plural(max(0, len(before)-len(left)), "instance"))
		if len(left) > 0 {
			return txn.Errorf(errcode.FailedPrecondition, "it refuses %s still", plural(len(left), "instance"))
		}
		return nil
	})
	cmd.Long = `Write the instances that are parked, since a database has refused their rows.

A row that a constraint, a trigger or an index refuses holds up no other. Its instance
is parked, with the reason, and is what it is in the log for all transactions. "status"
and "doctor" show it. Storage workers try again every minute; after the cause is mended
this command does it at once.`
	return cmd
}

// States of the tables of a target.
const (
	tablesOK        = "ok"
	tablesDifferent = "different"
	tablesAway      = "unavailable"
)

// tablesStatus says whether a target has the tables that it must have.
type tablesStatus struct {
	Target string `json:"target"`
	// State is ok, different or unavailable.
	State string `json:"state"`
	// Error says what is wrong.
	Error string `json:"error,omitempty"`
}

func newDatabaseStatus(app node.Application) *cobra.Command {
	all := []tablesStatus{}
	var asJSON bool
	cmd := targetCommand(app, "status", "Tell whether the tables of every storage target are as they must be", true, func(ctx context.Context, t openedTarget) error {
		s, err := tablesStatus{Target: t.name, State: tablesOK}, t.CheckSchema(ctx)
		if err != nil {
			s.State, s.Error = tablesAway, pg.Redact(err.Error())
			if !pg.IsUnavailable(err) {
				s.State = tablesDifferent
				err = txn.Errorf(errcode.FailedPrecondition, "%w; make them so with \"db migrate\"; a migration that is missing is written by \"db draft\"", err)
			}
		}
		all = append(all, s)
		return err
	})
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	examine := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := examine(cmd, args)
		if len(all) == 0 {
			return err
		}
		return errors.Join(err, write(cmd.OutOrStdout(), asJSON, all, func(w io.Writer) {
			for _, s := range all {
				if s.State == tablesOK {
					_, _ = terminal.Fprintf(w, "%s: every table is as it must be\n", s.Target)
				}
			}
		}))
	}
	return cmd
}

// hasTarget refuses a configuration without a database: doing nothing would look like
// success.
func hasTarget(cfg platformfile.Config) error {
	if len(cfg.GetStorage().GetTargets()) == 0 {
		return usagef("no database is named; give postgres://user:password@host:port/name with --postgres, in %s, or in storage.targets of the platform file", platformfile.EnvPostgresDSN)
	}
	return nil
}

// primaryOf returns the target that cache misses are read from.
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

// withDatabase does something with the storage targets. Where no servers are named, and
// the folder has the data of an embedded run that does not go on, it starts the database
// of that for as long.
func (f *fileFlags) withDatabase(ctx context.Context, cmd *cobra.Command, app node.Application, do func(context.Context, platformfile.Config) error) (err error) {
	cfg, err := f.load(app)
	if err != nil {
		return err
	}
	if dir, ok := resting(app.Name); ok && f.file+f.kafka+f.postgres == "" {
		e, failed := startDatabase(ctx, app, dir, cmd.ErrOrStderr())
		if failed != nil {
			return failed
		}
		defer func() { err = errors.Join(err, e.stop()) }()
		useOwnServers(&cfg, cfg.GetKafka().GetBootstrap(), e.dsn)
		return do(ctx, cfg)
	}
	if err := hasTarget(cfg); err != nil {
		return err
	}
	return do(ctx, cfg)
}

// openedTarget is a storage target that a command does something with.
type openedTarget struct {
	*pg.Target
	name, dsn string
	logger    *slog.Logger
	out       io.Writer
}

// say writes a line about the target.
func (t openedTarget) say(format string, args ...any) {
	_, _ = terminal.Fprintf(t.out, "%s: "+format+"\n", append([]any{t.name}, args...)...)
}

// targetCommand returns a command that does something with each storage target. With every, it goes on
// behind one that fails.
func targetCommand(app node.Application, use, short string, every bool, do func(context.Context, openedTarget) error) *cobra.Command {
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
			return file.withDatabase(ctx, cmd, app, func(ctx context.Context, cfg platformfile.Config) error {
				var faults []error
				for _, t := range cfg.GetStorage().GetTargets() {
					if t.GetDsn() == "" {
						return cfg.CheckServers()
					}
					target, err := openTarget(app, t, logger)
					if err != nil {
						return err
					}
					err = do(ctx, openedTarget{target, t.GetName(), t.GetDsn(), logger, cmd.OutOrStdout()})
					target.Close()
					if err != nil {
						faults = append(faults, fmt.Errorf("storage target %s: %w", t.GetName(), err))
						if !every {
							break
						}
					}
				}
				return errors.Join(faults...)
			})
		},
	}
	file.add(cmd, app)
	logs.add(cmd, "error")
	cmd.Flags().DurationVar(&timeout, "timeout", time.Minute, "how long it may take")
	return cmd
}

// openTarget is for commands that end where a target cannot be used.
func openTarget(app node.Application, t *platformv1.Target, logger *slog.Logger) (*pg.Target, error) {
	target, err := pg.Open(pg.Config{DSN: t.GetDsn(), Mappings: app.Mappings(), Logger: logger})
	if err != nil {
		return nil, usagef("storage target %s: %w", t.GetName(), err)
	}
	return target, nil
}

// newGrants returns the command that tells, or gives, the rights of the roles of a
// database.
func newGrants(app node.Application) *cobra.Command {
	var roles pg.Roles
	var apply bool
	cmd := targetCommand(app, "grants", "Tell what the roles of a database need, and grant it", false, func(ctx context.Context, t openedTarget) error {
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
			return usagef("--migration-role, --storage-role and --read-role are three roles, and two of them are the same")
		}
		grants := pg.Grants(app.Mappings(), r)
		if apply {
			if err := pg.Grant(ctx, t.dsn, grants); err != nil && !pg.IsUnavailable(err) {
				return fmt.Errorf("%w; grants are given by the role that owns the tables, after \"db migrate\"", err)
			} else if err != nil {
				return err
			}
			t.say("%s and %s have what they need", r.Storage, r.Read)
			return nil
		}
		out := t.out
		_, _ = terminal.Fprintf(out, "-- %s, once, by who owns the schema; the roles are made with CREATE ROLE … LOGIN:\n", t.name)
		for _, g := range pg.GrantsOnSchema(r) {
			_, _ = terminal.Fprintf(out, "%s;\n", g)
		}
		_, _ = terminal.Fprintf(out, "-- after each \"db migrate\", by %s (--apply does that):\n", r.Migration)
		for _, g := range grants {
			_, _ = terminal.Fprintf(out, "%s;\n", g)
		}
		return nil
	})
	cmd.Long = `Tell what the roles of a database need: one that migrates and owns the tables, one for
storage workers, which change rows, and one that reads, for processors, edges and the
portal. A process uses the role that is in its address of the database.

With --apply the rights on tables are granted, by the role that is in the address,
which must own them.`
	flags := cmd.Flags()
	flags.StringVar(&roles.Migration, "migration-role", "", "name of the role that owns the tables (default: "+app.Name+"_migration)")
	flags.StringVar(&roles.Storage, "storage-role", "", "name of the role of storage workers (default: "+app.Name+"_storage)")
	flags.StringVar(&roles.Read, "read-role", "", "name of the role that reads (default: "+app.Name+"_read)")
	flags.BoolVar(&apply, "apply", false, "grant it")
	return cmd
}
