package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/backup"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/recovery"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// recoverFlags holds the flags of "log recover".
type recoverFlags struct {
	servers                       serverFlags
	clone, yes, dryRun, asJSON    bool
	discardPending, undoErasures  bool
	acceptLoss                    bool
	backup, until, reason, settle string
}

func newRecover(app node.Application) *cobra.Command {
	var f recoverFlags
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Start a new log from the primary database or a backup",
		Long: `Start a new log from the primary database or a backup.

Use this command after losing Kafka or one of the platform's topics, after the log has diverged
from the database, or to move to another cluster. All of the platform's processes must be stopped.

The command shows what will be lost, and asks you to confirm by typing the platform's name. It
then deletes the platform's topics and consumer groups, except for the config topic and the
offsets of sources, publishes the platform file as version 1, and binds the database to the new
log. If it is interrupted, run it again. If the old log still has data that the database lacks,
the command refuses unless you pass --accept-loss, or a time with --until.

The audit log and the pauses are kept, and schedules continue from the database's position.
Sources start paused. What the command must leave to you, such as an erasure to repeat, is an
obligation: "status" fails until you have met it, and confirmed that with --settle.

With --backup, it first restores the backup to the primary database, which must be empty, and
publishes the config Concerns that the brokers lack. With --until, it replays the old log into
the database up to that time, for example to just before a bad release. The database or backup
must be older than that time. "--until now" replays all that remains of the log.

With --clone, the database or backup may come from another platform or environment. Its schedules,
sources and change handlers start paused.`,
		Example: fmt.Sprintf("  %[1]s log recover --dry-run\n  %[1]s log recover --reason \"Kafka cluster lost\"\n"+
			"  %[1]s log recover --backup backups/monday --until 2026-03-03T14:05:00Z\n"+
			"  %[1]s log recover --clone --backup backups/monday -f staging.yaml", app.Name),
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd, app) },
	}
	f.servers.add(cmd, app)
	cmd.Flags().StringVar(&f.backup, "backup", "", "directory of a backup to restore to the empty primary database")
	cmd.Flags().StringVar(&f.until, "until", "",
		"replay the old log up to this time, in RFC 3339 format, or as far as possible with \"now\"")
	cmd.Flags().BoolVar(&f.clone, "clone", false, "accept a backup or a copy of the database of another platform or environment")
	cmd.Flags().BoolVar(&f.discardPending, "discard-pending", false,
		"drop the scheduled calls, running sagas and pending retries in the database instead of resuming them")
	cmd.Flags().BoolVar(&f.acceptLoss, "accept-loss", false, "delete the old log even if it has data that the database lacks")
	cmd.Flags().BoolVar(&f.undoErasures, "undo-erasures", false,
		"accept a database or backup from before an erasure, which you must then repeat")
	cmd.Flags().StringVar(&f.settle, "settle", "",
		"instead of recovering, record that the obligation with this `ID` has been met; requires --reason")
	cmd.Flags().BoolVar(&f.yes, "yes", false, "skip the confirmation prompt")
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "show what would be lost, and change nothing")
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print the result as JSON; requires --yes or --dry-run")
	cmd.Flags().StringVar(&f.reason, "reason", "", "reason to record in the audit log")
	return cmd
}

// run runs the command. It has no time limit, because it reads whole tables.
func (f *recoverFlags) run(cmd *cobra.Command, app node.Application) (err error) {
	if cmd.Flags().Changed("settle") {
		return f.runSettle(cmd, app)
	}
	if f.asJSON && !f.yes && !f.dryRun {
		return usagef("--json cannot prompt for confirmation; confirm with --yes, or pass --dry-run")
	}
	c := recovery.Config{
		ConfigConcerns: configDefinitions(app), Targets: map[string]*pg.Target{}, Clone: f.clone, Replay: cmd.Flags().Changed("until"),
		DiscardPending: f.discardPending, UndoErasures: f.undoErasures || f.dryRun, AcceptLoss: f.acceptLoss || f.dryRun,
		Migrations: app.Migrations, Progress: progressOf(cmd), Author: author(), Reason: f.reason,
	}
	if c.Replay && f.until != "now" {
		c.Until, err = time.Parse(time.RFC3339, f.until)
		if err != nil || c.Until.IsZero() {
			return usagef("--until: %q is not a time; write it with a zone, like 2026-03-03T14:05:00Z, or use \"now\"", f.until)
		}
	}
	if c.Replay && c.Clone {
		return usagef("--until cannot be combined with --clone, because a clone does not have the log of the original")
	}
	if cmd.Flags().Changed("backup") {
		c.Backup, err = backup.Open(f.backup)
		if err != nil {
			return err
		}
	}
	return f.servers.with(cmd, app, c.Backup != nil, func(cfg platformfile.Config, log kafka.Config) error {
		c.Platform, c.Log = cfg, log
		return f.perform(cmd, app, c)
	})
}

// runSettle settles an obligation. Unlike a recovery, it works while the platform is running.
func (f *recoverFlags) runSettle(cmd *cobra.Command, app node.Application) error {
	for _, name := range []string{"backup", "until", "clone", "discard-pending", "accept-loss", "undo-erasures", "dry-run", "json"} {
		if cmd.Flags().Changed(name) {
			return usagef("--settle cannot be combined with --%s", name)
		}
	}
	if strings.TrimSpace(f.reason) == "" {
		return usagef("--settle requires --reason; it is recorded in the audit log")
	}
	return f.servers.with(cmd, app, false, func(cfg platformfile.Config, log kafka.Config) error {
		if err := recovery.Settle(cmd.Context(), log, cfg.Names(), f.settle, author(), f.reason); err != nil {
			return err
		}
		_, err := terminal.Fprintf(cmd.OutOrStdout(), "done: obligation %s is settled\n", f.settle)
		return err
	})
}

// perform opens the storage targets into c.Targets, and then plans and applies the recovery.
func (f *recoverFlags) perform(cmd *cobra.Command, app node.Application, c recovery.Config) error {
	cfg := c.Platform
	if err := cfg.CheckServers(); err != nil {
		return err
	}
	defer func() {
		for _, target := range c.Targets {
			target.Close()
		}
	}()
	for _, t := range cfg.GetStorage().GetTargets() {
		target, err := openTarget(app, t, nil)
		if err != nil {
			return err
		}
		c.Targets[t.GetName()] = target
	}
	plan, err := recovery.Prepare(cmd.Context(), c)
	if err != nil {
		return err
	}
	out := cmd.OutOrStdout()
	if f.asJSON {
		out = io.Discard
	}
	if err := printRecovery(out, plan, pgclient.Redact(cfg.Primary().GetDsn())); err != nil {
		return err
	}
	last := "dry run: nothing was changed"
	if plan.NeedsConsent && !f.acceptLoss {
		last += "; the recovery requires --accept-loss"
	}
	if !f.dryRun {
		if !f.yes {
			if err := confirm(cmd, cfg.GetName()); err != nil {
				return err
			}
		}
		if err := plan.Apply(cmd.Context()); err != nil {
			return err
		}
		last = fmt.Sprintf("done: %v can be started", plan.Log)
	}
	if f.asJSON {
		return terminal.WriteJSON(cmd.OutOrStdout(), recoverResultOf(plan, f.dryRun))
	}
	_, err = terminal.Fprintf(out, "%s\n", last)
	return err
}

// printRecovery describes a plan whose primary database has the given address.
func printRecovery(w io.Writer, plan *recovery.Plan, address string) error {
	lines := []string{fmt.Sprintf("database: %v at %s", plan.Start.Log, writer.Moment(plan.Start)), "address: " + address}
	if plan.Restores {
		lines = append(lines, "restore: the backup, to the empty database")
	}
	if plan.Replay != nil {
		lines = append(lines, "replay: the old log, up to "+writer.Moment(plan.From))
	}
	lines = append(lines,
		fmt.Sprintf("delete: %s and %s of platform %s in %s",
			plural(len(plan.Removal.Topics), "topic"), plural(len(plan.Removal.Groups), "consumer group"),
			plan.Log.Platform, plan.Log.Environment),
		"bind to the new log: "+strings.Join(plan.Rebound, ", "),
	)
	for _, name := range plan.Republished {
		lines = append(lines, "publish from the backup: config Concern "+name)
	}
	for _, name := range plan.IncompleteIndexes() {
		lines = append(lines, "rebuild after the start: index "+name+", which is not complete; requests that need it fail until then")
	}
	for _, text := range plan.Warnings {
		lines = append(lines, "warning: "+text)
	}
	if from := plan.From.Log; !plan.Restores && (from.Platform != plan.Log.Platform || from.Environment != plan.Log.Environment) {
		lines = append(lines, fmt.Sprintf(
			"warning: platform %s in %s can never use this database again; "+
				"make sure that the address is that of a copy", from.Platform, from.Environment))
	}
	if len(plan.Resumed) > 0 {
		lines = append(lines, fmt.Sprintf("resume: running sagas and pending retries: %d", len(plan.Resumed)))
	}
	if plan.Calls > 0 {
		lines = append(lines, "keep: scheduled calls: "+plan.CallCount(plan.Calls))
	}
	for _, text := range plan.Losses.Known {
		lines = append(lines, "lost: "+text)
	}
	for _, text := range plan.Losses.Unknown {
		lines = append(lines, "unknown: "+text)
	}
	for _, name := range plan.Stale {
		lines = append(lines, "stale: storage target "+name+" is not at the position of the primary; after the recovery, "+
			"run \"db backup\", and restore that backup to an empty database with \"db restore --target "+name+"\"")
	}
	for _, op := range plan.Carried.GetPauses() {
		lines = append(lines, "paused until you resume it: "+registry.ScopeText(op.GetScope()))
	}
	for _, o := range plan.Carried.GetObligations() {
		lines = append(lines, "obligation "+obligationText(o))
	}
	for _, line := range lines {
		if _, err := terminal.Fprintf(w, "%s\n", line); err != nil {
			return err
		}
	}
	return nil
}

func obligationText(o *rkcyv1.Obligation) string {
	return fmt.Sprintf("%s: %s; %s", o.GetId(), o.GetCause(), o.GetRemedy())
}

// recoverResult is the output of "log recover --json".
type recoverResult struct {
	Platform    string `json:"platform"`
	Environment string `json:"environment"`
	// Log is the ID of the new log. It is empty after a dry run.
	Log string `json:"log"`
	// Restored is true if the backup is restored to the primary database.
	Restored bool `json:"restored"`
	// CutNumber marks the start of the loss: transactions with this cut number or a later one are lost.
	CutNumber uint64 `json:"cut_number"`
	// Time is when that cut number began, by the clock of a processor.
	Time *time.Time `json:"time,omitempty"`
	// Lost describes the data that exists only in the old log and is discarded, one kind of loss per entry.
	Lost []string `json:"lost"`
	// Unknown describes possible further losses that the recovery could not check.
	Unknown []string `json:"unknown"`
	// Transactions are the IDs of up to 10,000 committed or unfinished transactions that are lost.
	Transactions []string `json:"transactions"`
	// Resumed are the IDs of the running sagas and other unfinished transactions that continue.
	Resumed []string `json:"resumed"`
	// ScheduledCalls is the number of scheduled calls that are kept. With a replay, it is an upper bound.
	ScheduledCalls int64 `json:"scheduled_calls"`
	// Topics are the deleted topics.
	Topics []string `json:"topics"`
	// Groups are the deleted consumer groups.
	Groups []string `json:"groups"`
	// Targets are the storage targets that are bound to the new log.
	Targets []string `json:"targets"`
	// Stale are the storage targets that must be restored from a backup of the recovered primary.
	Stale []string `json:"stale"`
	// Paused lists what starts paused, including the pauses of the old log.
	Paused []string `json:"paused"`
	// Obligations lists what is left to the operator. Each entry begins with the ID for --settle, and a colon.
	Obligations []string `json:"obligations"`
	// Republished are the config Concerns that are published from the backup.
	Republished []string `json:"republished"`
	// Rebuilt are the indexes that are not complete, and that the platform rebuilds after it has started.
	Rebuilt []string `json:"rebuilt"`
	// Warnings lists conditions that need the operator's attention, such as a replay that stops early.
	Warnings []string `json:"warnings"`
}

func recoverResultOf(plan *recovery.Plan, dryRun bool) recoverResult {
	list := func(texts []string) []string { return append([]string{}, texts...) } // never null
	r := recoverResult{
		Platform: plan.Log.Platform, Environment: plan.Log.Environment, Resumed: list(plan.Resumed), ScheduledCalls: plan.Calls,
		Lost: list(plan.Losses.Known), Unknown: list(plan.Losses.Unknown), Transactions: list(plan.Losses.Transactions),
		Topics: list(plan.Removal.Topics), Groups: list(plan.Removal.Groups), Targets: list(plan.Rebound),
		Stale: list(plan.Stale), Paused: []string{},
		Restored: plan.Restores, CutNumber: plan.From.CutNumber, Republished: list(plan.Republished),
		Warnings: list(plan.Warnings), Obligations: []string{}, Rebuilt: list(plan.IncompleteIndexes()),
	}
	if !plan.From.Time.IsZero() {
		r.Time = new(plan.From.Time.UTC())
	}
	if !dryRun {
		r.Log = plan.Log.ID
	}
	for _, op := range plan.Carried.GetPauses() {
		r.Paused = append(r.Paused, registry.ScopeText(op.GetScope()))
	}
	for _, o := range plan.Carried.GetObligations() {
		r.Obligations = append(r.Obligations, obligationText(o))
	}
	return r
}
