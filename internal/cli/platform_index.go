package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/ops/repartition"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// buildIndexFlags holds the flags of "platform build-index".
type buildIndexFlags struct {
	platformFlags
	pace   rkcyv1.IndexState_Pace
	again  bool
	reason string
}

func newBuildIndex(app node.Application) *cobra.Command {
	var f buildIndexFlags
	cmd := &cobra.Command{
		Use:   "build-index NAME",
		Short: "Slow, pause or resume the build of an index, or build it again",
		Long: `Slow, pause or resume the build of an index or unique field, or build it again.

The platform builds indexes by itself, and "status" shows the progress. --rate and --pause
apply to the running build, or else to the next one. Without them, it runs at full speed.
The rebuild of an active index never starts paused, because requests fail until it ends.

Use --again if "db verify" reports that an index differs from its rows. It needs a database
role that can write. Until the index has been compared and corrected, it cannot be read, and
the writes that it has to check fail with UNAVAILABLE.`,
		Example: fmt.Sprintf("  %[1]s platform build-index character_by_level --rate 500\n"+
			"  %[1]s platform build-index character_by_level --again", app.Name),
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) != 1:
				return usagef(`name one index; "status" names those that are being built`)
			case f.again && f.pace.GetPaused():
				return usagef("--pause: a rebuild cannot start paused, because requests fail until it ends; use --rate")
			case len(f.reason) > admin.MaxReason:
				return usagef("--reason: the reason has %d bytes; the limit is %d", len(f.reason), admin.MaxReason)
			}
			return f.withPlatform(cmd, app, func(ctx context.Context, l *platformAccess) error {
				return f.run(ctx, cmd.OutOrStdout(), l, args[0])
			})
		},
	}
	f.add(cmd, app, time.Minute)
	cmd.Flags().Uint32Var(&f.pace.Rate, "rate", 0, "most entries to correct per second (default: no limit)")
	cmd.Flags().BoolVar(&f.pace.Paused, "pause", false, "stop the build until the command is run without this flag")
	cmd.Flags().BoolVar(&f.again, "again", false, "rebuild the index even if it is complete")
	cmd.Flags().StringVar(&f.reason, "reason", "", "reason to record in the audit log")
	return cmd
}

// buildIndexResult is the output of "platform build-index --json".
type buildIndexResult struct {
	// Audit is the ID of the entry in the audit log.
	Audit string `json:"audit_id"`
}

func (f *buildIndexFlags) run(ctx context.Context, out io.Writer, l *platformAccess, index string) error {
	var indexes []string
	for _, c := range l.router.Config().GetConcerns() {
		if c.GetIndexOf() != "" {
			indexes = append(indexes, c.GetName())
		}
	}
	if _, err := choose("index", []string{index}, indexes); err != nil {
		return err
	}
	outcome := "runs at full speed"
	switch {
	case f.pace.GetPaused():
		outcome = "is paused"
	case f.pace.GetRate() > 0:
		outcome = fmt.Sprintf("corrects at most %d entries per second", f.pace.GetRate())
	}
	outcome = "the current or next build of " + index + " " + outcome
	if f.pace.GetPaused() {
		outcome += ", unless it is a rebuild that has yet to begin"
	}
	if f.again {
		outcome = "index " + index + " is marked as stale; " + outcome
	}
	id, err := l.auditLog().Run(ctx, f.reason, "build index", index, func() (string, error) {
		// The pace comes first, so that a rebuild never starts at full speed.
		if err := registry.SetIndexPace(ctx, l.log, l.router.Names(), index, &f.pace); err != nil || !f.again {
			return outcome, err
		}
		return outcome, markStale(ctx, l, index)
	})
	if err != nil {
		return err
	}
	return write(out, f.json, buildIndexResult{id}, func(w io.Writer) { _, _ = terminal.Fprintf(w, "%s\n", outcome) })
}

func markStale(ctx context.Context, l *platformAccess, index string) error {
	if l.cfg.Primary().GetDsn() == "" {
		return usagef("--again writes to the primary database; set its dsn in the platform file, or override it with --set")
	}
	target, err := openTarget(l.app, l.cfg.Primary(), l.log.Logger)
	if err != nil {
		return err
	}
	defer target.Close()
	if err := pg.MarkStale(ctx, target, index); err != nil {
		return err
	}
	_, err = awaitRebuilds(ctx, target, nil)
	return err
}

// awaitRebuilds returns the indexes that have become stale since the marks before, which may be nil. It gives a running
// platform a few seconds to stop using them. One that is stopped learns of it when it loads an entry.
func awaitRebuilds(ctx context.Context, target *pg.Target, before map[string]storageapi.IndexMark) (stale []string, _ error) {
	for end := time.Now().Add(3 * time.Second); ; {
		at, err := target.Position(ctx)
		if err != nil {
			return nil, err
		}
		waiting := false
		for name, mark := range at.Indexes {
			if mark.Stale && !before[name].Stale {
				stale, waiting = append(stale, name), true
			}
		}
		if !waiting || time.Now().After(end) || supervise.Sleep(ctx, 100*time.Millisecond) != nil {
			return slices.Compact(slices.Sorted(slices.Values(stale))), nil //nolint:nilerr // the wait is only a courtesy
		}
	}
}

func newDeleteIndex(app node.Application) *cobra.Command {
	var file fileFlags
	var logs logFlags
	var reason string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "delete-index NAME",
		Short: "Delete the table and the topics of a dropped index",
		Long: `Delete the table and the topics of an index that no running process has. The "status"
command names such indexes. A release that has the index cannot run afterwards, so wait
until you no longer need to roll back to one.

The command pauses requests for a few seconds, and needs the database role that runs
migrations. It drops the table in every storage target. The topics are deleted after an
hour, except that the storage topic stays for retention.storage, so that backups can still
catch up. It is safe to repeat the command.`,
		Example: "  " + app.Name + " platform delete-index character_by_level",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return usagef(`name one index; "status" names the unused ones`)
			}
			cfg, brokers, err := brokersOf(cmd, app, &file, &logs)
			if err != nil {
				return err
			}
			if err := cfg.CheckServers(); err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
			defer cancel()
			if err := deleteIndex(ctx, app, cfg, brokers, args[0], reason); err != nil {
				return err
			}
			_, err = terminal.Fprintf(cmd.OutOrStdout(), "index %s is deleted; its topics follow when no backup needs them\n", args[0])
			return err
		},
	}
	file.add(cmd, app)
	logs.add(cmd, "error")
	cmd.Flags().StringVar(&reason, "reason", "", "reason to record in the audit log")
	cmd.Flags().DurationVar(&timeout, "timeout", 2*time.Minute, "time limit for the command")
	return cmd
}

func deleteIndex(ctx context.Context, app node.Application, cfg platformfile.Config, brokers kafka.Config, index, reason string) error {
	if slices.ContainsFunc(app.AllConcerns(), func(c node.Concern) bool { return c.Name == index }) {
		return txn.Errorf(errcode.FailedPrecondition, "%s cannot be deleted, because this program has it", index)
	}
	update, err := rollout.PrepareIndexDeletion(ctx, brokers, cfg.Names(), index)
	if err != nil {
		return err
	}
	// Publish nothing unless the tables can be dropped.
	hasTable, err := dropIndexTables(ctx, app, cfg, index, true)
	if err != nil {
		return err
	}
	if !hasTable && topology.DeletedIndex(update.Wanted, index) == nil {
		return txn.Errorf(errcode.NotFound, `there is no index %s; "status" names the unused ones`, index)
	}
	// Only the table is left after an interrupted deletion, a restore or "log recover".
	if len(update.Repartitions()) > 0 {
		update.Reason = reason
		if _, err := repartition.Run(ctx, brokers, cfg, update, author(), func(string) {}); err != nil {
			return err
		}
	}
	_, err = dropIndexTables(ctx, app, cfg, index, false)
	return err
}

// dropIndexTables calls pg.Target.DropIndex for each storage target, and reports whether any of them had the table.
func dropIndexTables(ctx context.Context, app node.Application, cfg platformfile.Config, index string, dryRun bool) (found bool, _ error) {
	err := eachTarget(app, cfg, nil, io.Discard, func(t targetSession) error {
		had, err := t.DropIndex(ctx, index, dryRun)
		if err != nil {
			return fmt.Errorf("drop the table of %s: %w", index, pgclient.Describe(err))
		}
		found = found || had
		return nil
	})
	return found, err
}
