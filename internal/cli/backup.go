package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/datadir"
	"github.com/rocketcycle/rocketcycle/internal/control/configset"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/backup"
	"github.com/rocketcycle/rocketcycle/internal/storage/erasure"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// serverFlags holds the flags that select a command's brokers and databases. Such a command can start
// the embedded servers itself if they are not running.
type serverFlags struct {
	file     fileFlags
	logs     logFlags
	embedded bool
	dataDir  string
}

func (f *serverFlags) add(cmd *cobra.Command, app node.Application) {
	f.file.add(cmd, app)
	f.logs.add(cmd, "error")
	cmd.Flags().BoolVar(&f.embedded, "embedded", false, "use the embedded broker and PostgreSQL, and start them if they are not running")
	cmd.Flags().StringVar(&f.dataDir, "data-dir", "."+app.Name,
		"with --embedded, the directory in which the broker and the database keep their data")
}

// with loads the platform file and calls the callback with the platform and Kafka configurations. It uses
// the embedded broker and database (those of "run --embedded") if --embedded is set, or if no servers are
// specified and the working directory has their data. If they are not running, it starts them for the
// duration of the call. A missing data directory is an error unless create is true.
func (f *serverFlags) with(
	cmd *cobra.Command, app node.Application, create bool, do func(platformfile.Config, kafka.Config) error,
) (err error) {
	logger, err := f.logs.logger(cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	cfg, err := f.file.load(app)
	if err := checkConcerns(app, cfg, err); err != nil {
		return err
	}
	_, stopped := stoppedRunDir(app.Name)
	switch at, running := runIn(f.dataDir); {
	case f.embedded && f.file.kafka+f.file.postgres != "":
		return usagef("--embedded uses its own servers; do not override their addresses")
	case !f.embedded && cmd.Flags().Changed("data-dir"):
		return usagef("--data-dir requires --embedded")
	case f.embedded && running && at.Kafka != "":
		useEmbeddedServers(&cfg, at.Kafka, at.Postgres)
	case f.embedded, stopped && !f.file.namesServers():
		if !datadir.HasRun(f.dataDir) && !create {
			return usagef("--data-dir: %s has no data of an embedded run", f.dataDir)
		}
		progressOf(cmd)("using the embedded servers in " + f.dataDir)
		e, failed := startEmbedded(cmd.Context(), app, runFlags{dataDir: f.dataDir}, logger, cmd.ErrOrStderr())
		if failed != nil {
			return failed
		}
		defer func() { err = errors.Join(err, e.stop()) }()
		useEmbeddedServers(&cfg, e.bootstrap, e.dsn)
	}
	if err := hasTarget(cfg); err != nil {
		return err
	}
	return do(cfg, node.Stream(cfg, app.Name, logger))
}

// progressOf returns a function that prints a line to the command's standard error.
func progressOf(cmd *cobra.Command) func(string) {
	return func(text string) { _, _ = terminal.Fprintf(cmd.ErrOrStderr(), "%s\n", text) }
}

// openNamedTarget opens the storage target with the given name, or the primary if the name is empty.
// The other targets need no address.
func openNamedTarget(app node.Application, cfg platformfile.Config, name string) (*platformv1.Target, *pg.Target, error) {
	var chosen *platformv1.Target
	var others []string
	for _, t := range cfg.GetStorage().GetTargets() {
		if t.GetName() == name || name == "" && t == cfg.Primary() {
			chosen = t
		} else {
			others = append(others, t.GetName())
		}
	}
	if chosen == nil {
		return nil, nil, usagef("the platform file has no storage target %q; available targets: %s", name, strings.Join(others, ", "))
	}
	if err := cfg.CheckServers(others...); err != nil {
		return nil, nil, err
	}
	target, err := openTarget(app, chosen, nil)
	return chosen, target, err
}

func configDefinitions(app node.Application) (all []configset.Definition) {
	for _, d := range app.ConfigConcerns {
		all = append(all, configset.Definition(d))
	}
	return all
}

// oneDirectory is a cobra argument validator that requires exactly one non-empty argument, the directory of
// a backup.
func oneDirectory(cmd *cobra.Command, args []string) error {
	if len(args) != 1 || args[0] == "" {
		return usagef("%s takes one argument, the directory of the backup; see %s --help", cmd.CommandPath(), cmd.CommandPath())
	}
	return nil
}

func newBackup(app node.Application) *cobra.Command {
	var servers serverFlags
	var wait time.Duration
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "backup DIR",
		Short: "Write a consistent backup to a new directory",
		Long: `Write a consistent backup to a new or empty directory, while the platform continues to run.

The backup has the primary database, including idempotency records, timers and running sagas,
the instances of config Concerns, and the published configuration as a platform file. It
contains every transaction that was acknowledged before the command began. If the database is
lagging or the brokers are down, the command fails; use --wait 0 to back up the database
without waiting for it to catch up.

The command runs pg_dump, whose major version must be at least the server's. To use a backup,
see "db restore" and "log recover".`,
		Example: fmt.Sprintf("  %[1]s db backup backups/monday\n  %[1]s db backup backups/outage --wait 0", app.Name),
		Args:    oneDirectory,
		RunE: func(cmd *cobra.Command, args []string) error {
			if wait < 0 || wait > txn.MaxTimeout {
				return usagef("--wait is %v; it must be between 0 and %v", wait, txn.MaxTimeout)
			}
			return servers.with(cmd, app, false, func(cfg platformfile.Config, log kafka.Config) error {
				primary, target, err := openNamedTarget(app, cfg, "")
				if err != nil {
					return err
				}
				defer target.Close()
				b, err := backup.Take(cmd.Context(), backup.Config{
					Dir: args[0], Log: log, Platform: cfg, Target: target, ConfigConcerns: configDefinitions(app),
					Wait: wait, Progress: progressOf(cmd),
					Connect: func(ctx context.Context, published *rkcyv1.PlatformConfig) (backup.Client, func(), error) {
						return connectClient(ctx, log, topology.NewRouter(published), wait)
					},
				})
				if err != nil {
					return err
				}
				return printBackup(cmd.OutOrStdout(), asJSON, backupResultOf(b, primary.GetName()),
					fmt.Sprintf("done: %s has %v at %s", b.Dir, b.Position().Log, writer.Moment(b.Position())))
			})
		},
	}
	servers.add(cmd, app)
	cmd.Flags().DurationVar(&wait, "wait", 30*time.Second,
		"how long to wait for the database to apply the acknowledged transactions; 0 skips the wait")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the result as JSON")
	return cmd
}

// connectClient returns a transaction client that reads its responses until ctx is done or closeClient
// is called. timeout is that of its transactions, or 0 for the default.
func connectClient(
	ctx context.Context, log kafka.Config, router *topology.Router, timeout time.Duration,
) (client *txnsubmit.Client, closeClient func(), err error) {
	return submit.Connect(ctx, submit.Config{
		Log: log, ResponseTopic: router.Names().ResponseTopic(), Logger: log.Logger,
		Client: txnsubmit.Config{Router: router, DefaultTimeout: timeout},
	})
}

func newDatabaseRestore(app node.Application) *cobra.Command {
	var servers serverFlags
	var name string
	var dryRun, asJSON bool
	cmd := &cobra.Command{
		Use:   "restore DIR",
		Short: "Restore a backup to the empty database of a storage target",
		Long: `Restore a backup to the empty database of a storage target, in one transaction.

Use this command to replace a lost database, or to fill a new storage target. A storage worker
then applies the changes since the backup, so the platform loses nothing and can keep running.
The command rejects a backup that is corrupt, or that cannot catch up with the log. If the log
is lost too, use "log recover --backup" instead.

Do not run "db migrate" before the restore. Connect as the role that should own the tables.
Privileges are not restored; if you use several roles, run "db grants --apply" afterwards.`,
		Example: fmt.Sprintf("  %[1]s db restore backups/monday\n  %[1]s db restore backups/monday --target reports", app.Name),
		Args:    oneDirectory,
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := backup.Open(args[0])
			if err != nil {
				return err
			}
			return servers.with(cmd, app, true, func(cfg platformfile.Config, log kafka.Config) error {
				t, target, err := openNamedTarget(app, cfg, name)
				if err != nil {
					return err
				}
				defer target.Close()
				result := backupResultOf(b, t.GetName())
				result.Warnings = []string{} // the backup's warnings do not apply, because the log supplies any missing transactions
				if err := b.CheckRestore(cmd.Context(), target); err != nil {
					return fmt.Errorf("storage target %s: %w", t.GetName(), err)
				}
				erasures, err := checkCatchUp(cmd.Context(), cfg, log, b)
				for _, op := range erasures {
					result.Warnings = append(result.Warnings, "obligation "+obligationText(erasure.Obligation(op)))
				}
				switch {
				case txn.CodeOf(err) == errcode.FailedPrecondition:
					return err
				case err != nil:
					result.Warnings = append(result.Warnings, "it is unknown whether the database can catch up with the log: "+err.Error())
				}
				if dryRun {
					return printBackup(cmd.OutOrStdout(), asJSON, result,
						"dry run: the backup is intact and can be restored; nothing was changed")
				}
				progressOf(cmd)("running pg_restore")
				if err := b.Restore(cmd.Context(), target, app.Migrations); err != nil {
					return fmt.Errorf("storage target %s: %w", t.GetName(), err)
				}
				if err := pg.CheckMigrated(cmd.Context(), target, app.Migrations); err != nil {
					result.Warnings = append(result.Warnings, oneLine(err.Error()))
					if errors.Is(err, pg.ErrNotMigrated) {
						result.Warnings = append(result.Warnings, backup.MigrationWarning)
					}
				}
				return printBackup(cmd.OutOrStdout(), asJSON, result,
					fmt.Sprintf("done: storage target %s at %s is restored to %s; a storage worker applies the later changes",
						t.GetName(), pgclient.Redact(t.GetDsn()), writer.Moment(b.Position())))
			})
		},
	}
	servers.add(cmd, app)
	cmd.Flags().StringVar(&name, "target", "", "name of the storage target (default: the primary)")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "check the backup, the database and the log, and change nothing")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the result as JSON")
	return cmd
}

// checkCatchUp returns an error with errcode.FailedPrecondition if a database that is restored from b
// could not catch up by applying the later changes in the log, for example because the backup belongs to
// another platform or log. Any other error means that the brokers did not respond. It also returns the
// erasures that the backup predates.
func checkCatchUp(
	ctx context.Context, cfg platformfile.Config, log kafka.Config, b *backup.Backup,
) (erasures []*rkcyv1.Operation, err error) {
	at := b.Position()
	if at.Log.Platform != cfg.GetName() || at.Log.Environment != cfg.GetEnvironment() {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the backup belongs to %v, not to platform %s in %s; "+
			"to start a copy of that platform, run \"log recover --clone --backup %s\"",
			at.Log, cfg.GetName(), cfg.GetEnvironment(), b.Dir)
	}
	limited, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	state, err := registry.Read(limited, log, cfg.Names())
	if err != nil {
		return nil, err
	}
	reason := fmt.Sprintf(
		"the brokers do not have its log, %s; use a backup from after the last recovery, or correct their address", at.Log.ID)
	if published := state.Current.GetConfig(); topology.LogOf(published) == at.Log {
		err := writer.Check(limited, log, published, at)
		refusal, ok := errors.AsType[*txn.Error](err)
		if !ok || refusal.Code != errcode.FailedPrecondition {
			erasures, unread := erasure.Undone(ctx, state.Operations, b.Dump())
			return erasures, errors.Join(err, unread)
		}
		reason = refusal.Message
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "the backup cannot catch up, so it was not restored: %s. "+
		"To discard all later transactions instead, run \"log recover --backup %s\"", reason, b.Dir)
}

// backupResult is the output of "db backup --json" and "db restore --json".
type backupResult struct {
	// Directory is the directory of the backup.
	Directory string `json:"directory"`
	// Target is the storage target that was backed up or restored.
	Target      string `json:"target"`
	Platform    string `json:"platform"`
	Environment string `json:"environment"`
	// Log is the ID of the log that the backup belongs to.
	Log string `json:"log"`
	// CutNumber marks the end of the backup: it has the transactions of all earlier cut numbers.
	CutNumber uint64 `json:"cut_number"`
	// Time is when that cut number began, by the clock of a processor.
	Time *time.Time `json:"time,omitempty"`
	// Files are the files of the backup, except for its manifest.
	Files []string `json:"files"`
	// Warnings describe what the backup may lack, or what remains to be done after the restore.
	Warnings []string `json:"warnings"`
}

func backupResultOf(b *backup.Backup, target string) backupResult {
	at := b.Position()
	r := backupResult{
		Directory: b.Dir, Target: target, Platform: at.Log.Platform, Environment: at.Log.Environment, Log: at.Log.ID,
		CutNumber: at.CutNumber, Files: b.Files(), Warnings: append([]string{}, b.Warnings()...),
	}
	if !at.Time.IsZero() {
		r.Time = &at.Time
	}
	return r
}

// printBackup prints r as JSON if asJSON is true. Otherwise it prints r's warnings, and then prints the
// string last as the final line.
func printBackup(out io.Writer, asJSON bool, r backupResult, last string) error {
	return write(out, asJSON, r, func(w io.Writer) {
		for _, text := range r.Warnings {
			_, _ = terminal.Fprintf(w, "warning: %s\n", text)
		}
		_, _ = terminal.Fprintf(w, "%s\n", last)
	})
}
