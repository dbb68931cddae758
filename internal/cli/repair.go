package cli

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/verify"
)

// repairResult is the output of "instance repair --json".
type repairResult struct {
	// Differences lists the differences before the repair.
	Differences []difference `json:"differences"`
	// State is the state that is written, with its version before the repair. It is null if the instance
	// is deleted.
	State any `json:"state"`
	// Transaction is the ID of the repair's transaction.
	Transaction string `json:"txn_id,omitempty"`
	// Audit is the ID of the entry in the audit log.
	Audit string `json:"audit_id,omitempty"`
}

// repairFlags holds the flags of "instance repair".
type repairFlags struct {
	platformFlags
	from, reason string
	dryRun       bool
}

func newRepair(app node.Application) *cobra.Command {
	var f repairFlags
	cmd := &cobra.Command{
		Use:   "repair CONCERN KEY",
		Short: "Give an instance the same state in the log, the cache and all databases",
		Long: `Give an instance the same state in the log, the cache and all databases.

Use this command for the instances that "db verify" reports. --from log undoes an edit of the
row, and --from database accepts the row of the primary database. If the last change is no
longer in the log, --from cache restores the state that the processor has in memory.

The repair is a transaction, so it is safe while the platform is in use. It runs no handler,
but updates unique values and indexes. If another transaction changes the instance first,
the repair does nothing and fails. The command waits until all databases have the result.`,
		Example: fmt.Sprintf("  %[1]s instance repair %[2]s ID --from log --dry-run\n"+
			"  %[1]s instance repair %[2]s ID --from log --reason \"edited by mistake\"", app.Name, firstConcern(app)),
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := f.check(cmd, app, args); err != nil {
				return err
			}
			return f.withVerifier(cmd, app, nil, func(ctx context.Context, v *verify.Verifier, _ []string) error {
				return f.run(ctx, cmd.OutOrStdout(), f.types(app), v, args[0], args[1])
			})
		},
	}
	f.add(cmd, app, 0)
	f.databases = true
	cmd.Flags().BoolVar(&f.reveal, "reveal", false, revealUsage)
	cmd.Flags().StringVar(&f.from, "from", "", "source of the correct state: log, database or cache (required)")
	cmd.Flags().StringVar(&f.reason, "reason", "", "reason to record in the audit log (required, except with --dry-run)")
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "show the state that would be written, and change nothing")
	return cmd
}

// check returns a usage error for invalid arguments or flags.
func (f *repairFlags) check(cmd *cobra.Command, app node.Application, args []string) error {
	switch {
	case len(args) != 2:
		return usagef("%[1]s takes CONCERN KEY, but got %[2]s; see %[1]s --help", cmd.CommandPath(), plural(len(args), "argument"))
	case f.from != verify.FromLog && f.from != verify.FromDatabase && f.from != verify.FromCache:
		return usagef("--from: %q is not allowed; use log, database or cache", f.from)
	case strings.TrimSpace(f.reason) == "" && !f.dryRun:
		return usagef("--reason: a reason is required for the audit log")
	case len(f.reason) > admin.MaxReason:
		return usagef("--reason: the reason has %d bytes; the limit is %d", len(f.reason), admin.MaxReason)
	}
	_, err := choose("Concern", args[:1], storedConcerns(app))
	return err
}

func (f *repairFlags) run(ctx context.Context, out io.Writer, types admin.Types, v *verify.Verifier, concern, key string) error {
	plan, err := v.PrepareRepair(ctx, concern, key, f.from)
	if err != nil {
		return err
	}
	result := repairResult{Differences: []difference{}, State: stateTree(types, concern, plan.State)}
	for _, d := range plan.Differences {
		result.Differences = append(result.Differences, describeDifference(types, d))
	}
	if !f.dryRun {
		id, audit, err := plan.Apply(ctx, f.reason)
		if err != nil {
			return err
		}
		result.Audit, result.Transaction = audit, id.String()
	}
	return write(out, f.json, result, func(w io.Writer) {
		p := linePrinter(w)
		printDifferences(w, result.Differences)
		if len(result.Differences) == 0 {
			p("nothing differs, but the state is written again, so that no standby keeps another one")
		}
		if result.State == nil {
			p("delete: according to the %s, the instance does not exist", f.from)
		} else {
			p("write: %s", jsonText(result.State))
		}
		if f.dryRun {
			p("dry run: nothing was done")
		} else {
			p("done, transaction %s, audit entry %s", result.Transaction, result.Audit)
		}
	})
}
