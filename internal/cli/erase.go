package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/erasure"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// eraseFlags holds the flags of "instance erase".
type eraseFlags struct {
	ops     platformFlags
	request erasure.Request
	check   string
	wait    time.Duration
}

func newErase(app node.Application) *cobra.Command {
	var f eraseFlags
	cmd := &cobra.Command{
		Use:   "erase CONCERN KEY...",
		Short: "Erase the data of deleted instances",
		Long: `Erase the data of deleted instances.

Delete the instances first. The command then removes their data from the transaction history and
the idempotency records, and shows when it will have expired from the topics.
It records the erasure in the audit log, without the keys. This cannot be undone.

The command changes nothing if an instance exists, an unfinished transaction names one, a
retention is unlimited, or a storage target or change handler is lagging.

With --check, it shows which stores still have data from before an erasure, and fails if any
does. Backups, logs and the consumers of events are not covered.`,
		Example: fmt.Sprintf("  %[1]s instance erase %[2]s ID --dry-run\n"+
			"  %[1]s instance erase %[2]s ID --reason \"ticket 4711\"\n  %[1]s instance erase --check %[3]s",
			app.Name, firstConcern(app), exampleID),
		Args: cobra.ArbitraryArgs,
		ValidArgsFunction: func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return app.ConcernNames(), cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := f.parse(app, args); err != nil {
				return err
			}
			return f.ops.withPlatform(cmd, app, func(ctx context.Context, l *platformAccess) error {
				return f.run(ctx, cmd.OutOrStdout(), l)
			})
		},
	}
	f.ops.add(cmd, app, 30*time.Minute)
	f.ops.databases = true
	cmd.Flags().StringVar(&f.request.Reason, "reason", "", "reason to record in the audit log; it must not contain personal data")
	cmd.Flags().BoolVar(&f.request.DryRun, "dry-run", false, "show what would be erased and when, and change nothing")
	cmd.Flags().StringVar(&f.check, "check", "", "check whether the erasure with this audit `ID` is complete")
	cmd.Flags().DurationVar(&f.wait, "wait", time.Minute, "how long to wait for storage targets, change handlers and transactions")
	return cmd
}

// parse checks the arguments and the combination of flags.
func (f *eraseFlags) parse(app node.Application, args []string) error {
	switch {
	case f.wait < 0:
		return usagef("--wait must not be negative")
	case f.check != "" && (len(args) > 0 || f.request.DryRun || f.request.Reason != ""):
		return usagef("--check takes only the ID of an erasure; omit the arguments, --reason and --dry-run")
	case f.check != "":
		return nil
	case len(args) < 2:
		return usagef("name a Concern and at least one key, or pass --check")
	case f.request.Reason == "" && !f.request.DryRun:
		return usagef("--reason is required; it is recorded in the audit log")
	}
	f.request.Concern, f.request.Keys = args[0], args[1:]
	return knownConcern(app, args[0])
}

func (f *eraseFlags) run(ctx context.Context, out io.Writer, l *platformAccess) (err error) {
	cfg := erasure.Config{
		Log: l.log, Names: l.router.Names(), Targets: map[string]*pg.Target{},
		History: quantity.Duration(l.cfg.GetStorage().GetHistory()) > 0, Wait: f.wait, Now: time.Now,
		Auditor: admin.New(admin.Config{Log: l.log, Router: l.router, Author: func(context.Context) string { return author() }}),
	}
	defer func() {
		for _, target := range cfg.Targets {
			target.Close()
		}
	}()
	for _, t := range l.cfg.GetStorage().GetTargets() {
		if t.GetDsn() == "" {
			continue
		}
		target, err := openTarget(l.app, t, l.log.Logger)
		if err != nil {
			return err
		}
		cfg.Targets[t.GetName()] = target
	}
	result := &erasure.Result{}
	if f.check != "" {
		result.Report, err = erasure.Check(ctx, cfg, f.check)
	} else {
		result, err = erasure.Erase(ctx, cfg, f.request)
	}
	if err != nil {
		return err
	}
	if f.ops.json {
		err = terminal.WriteJSON(out, eraseResultOf(result))
	} else {
		err = f.print(out, l.app.Name, result)
	}
	switch {
	case err != nil || f.check == "" || result.Deadline.IsZero():
		return err
	case slices.ContainsFunc(result.Stores, func(s erasure.Store) bool { return s.State == erasure.Overdue }):
		return txn.Errorf(errcode.FailedPrecondition,
			"the erasure is overdue; run \"%s status --deep\" to find what keeps data from expiring",
			l.app.Name)
	}
	return txn.Errorf(errcode.FailedPrecondition, "the erasure is not complete yet; check again after %s", deadlineText(result.Deadline))
}

func (f *eraseFlags) print(out io.Writer, program string, r *erasure.Result) error {
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	line := linePrinter(w)
	if f.check == "" {
		verb := "erased"
		if f.request.DryRun {
			verb = "to erase"
		}
		line("%s: %s in the history, %s in idempotency records",
			verb, plural(r.Transactions, "transaction"), plural(r.Responses, "response"))
	}
	for _, key := range r.Unseen {
		line("warning: the history has no transaction on %s %q; check the key, unless it was erased before", f.request.Concern, key)
	}
	line("STORE\tSTATE\tGONE BY")
	for _, s := range r.Stores {
		line("%s\t%s\t%s", s.Name, string(s.State), deadlineText(s.Deadline))
	}
	switch {
	case f.request.DryRun:
		line("dry run: nothing was changed; the erasure would be complete by %s", deadlineText(r.Deadline))
	case f.check == "":
		line("the erasure will be complete by %s; confirm that with \"%s instance erase --check %s\"",
			deadlineText(r.Deadline), program, r.ID)
	case r.Deadline.IsZero():
		line("the erasure started at %s is complete", deadlineText(r.Time))
	}
	return w.Flush()
}

// deadlineText formats a time. It returns "" for the zero time.
func deadlineText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// eraseResult is the output of "instance erase --json".
type eraseResult struct {
	// ID identifies the erasure in the audit log, and for --check. It is empty after a dry run.
	ID string `json:"id"`
	// Time is the time of the erasure, in RFC 3339 format.
	Time string `json:"time"`
	// Complete is true if no store has data from before that time.
	Complete bool `json:"complete"`
	// Deadline is the latest deadline of any store. It is empty if the erasure is complete.
	Deadline string `json:"deadline"`
	// Transactions counts the transactions erased from the history. It is 0 with --check.
	Transactions int `json:"transactions"`
	// Responses counts the responses erased from idempotency records. It is 0 with --check.
	Responses int `json:"responses"`
	// Unseen lists the requested keys that appear in no transaction in the history. They may be misspelled, or
	// may have been erased before.
	Unseen []string `json:"unseen"`
	// Stores are the places in which data stays until it expires.
	Stores []erasedStore `json:"stores"`
}

// erasedStore is a place in which erased data stays until it expires.
type erasedStore struct {
	Name string `json:"name"`
	// State is "gone", "pending" or "overdue".
	State string `json:"state"`
	// Deadline is the time by which the data expires, in RFC 3339 format. It is empty if the data is gone.
	Deadline string `json:"deadline"`
}

func eraseResultOf(r *erasure.Result) eraseResult {
	out := eraseResult{
		ID: r.ID, Time: deadlineText(r.Time), Complete: r.Deadline.IsZero(), Deadline: deadlineText(r.Deadline),
		Transactions: r.Transactions, Responses: r.Responses, Unseen: append([]string{}, r.Unseen...),
	}
	for _, s := range r.Stores {
		out.Stores = append(out.Stores, erasedStore{Name: s.Name, State: string(s.State), Deadline: deadlineText(s.Deadline)})
	}
	return out
}
