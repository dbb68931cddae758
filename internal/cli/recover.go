package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/recovery"
)

// recoverFlags holds the flags of "recover".
type recoverFlags struct {
	file                       fileFlags
	logs                       logFlags
	clone, yes, dryRun, asJSON bool
	discardPending             bool
	reason                     string
}

func newRecover(app node.Application) *cobra.Command {
	var f recoverFlags
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Start a new log from the primary database",
		Long: `Start a new log from the primary database.

Use this command after losing Kafka or one of the platform's topics, after the log has diverged
from the database, or to move to another cluster. All of the platform's processes must be stopped.

The command shows what will be lost, and asks you to confirm by typing the platform's name. It
then deletes the platform's topics and consumer groups, except for the config topic and the
offsets of sources, publishes the platform file as version 1, and binds the database to the new
log. If it is interrupted, run it again.

With --clone, the database may be a copy from another platform or environment. The pending
commands in its inbox are cancelled, and schedules, sources and change handlers start paused.`,
		Example: fmt.Sprintf("  %[1]s recover --dry-run\n  %[1]s recover --reason \"Kafka cluster lost\"\n  %[1]s recover --clone -f staging.yaml", app.Name),
		Args:    noArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return f.run(cmd, app) },
	}
	f.file.add(cmd, app)
	f.logs.add(cmd, "error")
	cmd.Flags().BoolVar(&f.clone, "clone", false, "accept a copy of the database of another platform or environment")
	cmd.Flags().BoolVar(&f.discardPending, "discard-pending", false, "drop the delayed transactions and running sagas in the database instead of resuming them")
	cmd.Flags().BoolVar(&f.yes, "yes", false, "skip the confirmation prompt")
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "show what would be lost, and change nothing")
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print the result as JSON; requires --yes or --dry-run")
	cmd.Flags().StringVar(&f.reason, "reason", "", "reason to record in the audit log")
	return cmd
}

// run runs the command. It has no time limit, because it reads whole tables.
func (f *recoverFlags) run(cmd *cobra.Command, app node.Application) error {
	if f.asJSON && !f.yes && !f.dryRun {
		return usagef("--json cannot prompt for confirmation; confirm with --yes, or pass --dry-run")
	}
	cfg, brokers, err := brokersOf(cmd, app, &f.file, &f.logs)
	if err := checkConcerns(app, cfg, err); err != nil {
		return err
	}
	if err := cfg.CheckServers(); err != nil {
		return err
	}
	c := recovery.Config{Log: brokers, Platform: cfg, Targets: map[string]*pg.Target{}, Clone: f.clone, Author: author(), Reason: f.reason}
	c.DiscardPending = f.discardPending
	for _, own := range app.AllConcerns() {
		c.Definitions = append(c.Definitions, own.Definition)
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
	if err := printRecovery(out, plan, pg.Redact(cfg.Primary().GetDsn())); err != nil {
		return err
	}
	last := "dry run: nothing was changed"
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
	database := fmt.Sprintf("database: %v at read epoch %d", plan.From.Log, plan.From.ReadEpoch)
	if !plan.From.Time.IsZero() {
		database += ", which began at " + plan.From.Time.UTC().Format(time.RFC3339)
	}
	lines := []string{
		database,
		"address: " + address,
		fmt.Sprintf("delete: %s and %s of platform %s in %s",
			plural(len(plan.Removal.Topics), "topic"), plural(len(plan.Removal.Groups), "consumer group"), plan.Log.Platform, plan.Log.Environment),
		"bind to the new log: " + strings.Join(plan.Rebound, ", "),
	}
	if from := plan.From.Log; from.Platform != plan.Log.Platform || from.Environment != plan.Log.Environment {
		lines = append(lines, fmt.Sprintf("warning: platform %s in %s can never use this database again, and its pending inbox commands are cancelled; "+
			"make sure that the address is that of a copy", from.Platform, from.Environment))
	}
	if len(plan.Resumed) > 0 {
		lines = append(lines, fmt.Sprintf("resume: delayed transactions and running sagas: %d", len(plan.Resumed)))
	}
	for _, text := range plan.Losses.Known {
		lines = append(lines, "lost: "+text)
	}
	for _, text := range plan.Losses.Unknown {
		lines = append(lines, "unknown: "+text)
	}
	for _, name := range plan.Stale {
		lines = append(lines, "stale: storage target "+name+" is not at the position of the primary; after the recovery, restore a copy of the primary to it")
	}
	for _, scope := range plan.Pauses {
		lines = append(lines, "paused until you resume it: "+registry.ScopeText(scope))
	}
	for _, line := range lines {
		if _, err := terminal.Fprintf(w, "%s\n", line); err != nil {
			return err
		}
	}
	return nil
}

// recoverResult is the output of "recover --json".
type recoverResult struct {
	Platform    string `json:"platform"`
	Environment string `json:"environment"`
	// Log is the ID of the new log. It is empty after a dry run.
	Log string `json:"log"`
	// Lost describes what only the old log had.
	Lost []string `json:"lost"`
	// Unknown describes what may be lost, but cannot be determined.
	Unknown []string `json:"unknown"`
	// Transactions are the IDs of up to 10,000 committed or unfinished transactions that are lost.
	Transactions []string `json:"transactions"`
	// Resumed are the IDs of the delayed transactions and running sagas that continue.
	Resumed []string `json:"resumed"`
	// Topics are the deleted topics.
	Topics []string `json:"topics"`
	// Groups are the deleted consumer groups.
	Groups []string `json:"groups"`
	// Targets are the storage targets that are bound to the new log.
	Targets []string `json:"targets"`
	// Stale are the storage targets that need a copy of the primary.
	Stale []string `json:"stale"`
	// Paused are the schedules, sources and change handlers that start paused.
	Paused []string `json:"paused"`
}

func recoverResultOf(plan *recovery.Plan, dryRun bool) recoverResult {
	list := func(texts []string) []string { return append([]string{}, texts...) } // never null
	r := recoverResult{
		Platform: plan.Log.Platform, Environment: plan.Log.Environment, Resumed: list(plan.Resumed),
		Lost: list(plan.Losses.Known), Unknown: list(plan.Losses.Unknown), Transactions: list(plan.Losses.Transactions),
		Topics: list(plan.Removal.Topics), Groups: list(plan.Removal.Groups), Targets: list(plan.Rebound), Stale: list(plan.Stale), Paused: []string{},
	}
	if !dryRun {
		r.Log = plan.Log.ID
	}
	for _, scope := range plan.Pauses {
		r.Paused = append(r.Paused, registry.ScopeText(scope))
	}
	return r
}
