package cli

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func newPlatformReplace(app node.Application) *cobra.Command {
	var f platformFlags
	var yes bool
	var reason string
	cmd := &cobra.Command{
		Use:   "replace",
		Short: "Delete a development platform with all its data, and recreate it from the platform file",
		Long: `Delete a development platform with all its data, and recreate it from the platform file.

The currently published configuration must contain "development: true", and all of the
platform's processes must be stopped. The command deletes the platform's rows from every
storage target, deletes its topics and consumer groups, and then publishes the platform file
as version 1.

The command asks you to confirm by typing the platform's name. Pass --yes to skip this
prompt. If you use --json, you must also pass --yes.`,
		Example: fmt.Sprintf("  %[1]s platform replace -f platform.yaml\n"+
			"  %[1]s platform replace --yes --reason \"new data model\"", app.Name),
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.json && !yes {
				return usagef("--json cannot prompt for confirmation; confirm with --yes")
			}
			cfg, brokers, err := brokersOf(cmd, app, &f.file, &f.logs)
			if err := checkConcerns(app, cfg, err); err != nil {
				return err
			}
			if err := cfg.CheckServers(); err != nil {
				return err // replace empties every database, so it needs all their addresses
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), f.timeout)
			defer cancel()
			removal, err := rollout.PrepareRemoval(ctx, brokers, cfg.Names())
			if err != nil {
				return err
			}
			out := cmd.OutOrStdout()
			if f.json {
				out = io.Discard
			}
			if _, err := terminal.Fprintf(out,
				"platform %s in %s, version %d: %d topics with all their records, and the rows of %s\n",
				cfg.GetName(), cfg.GetEnvironment(),
				removal.Version.GetVersion(), len(removal.Topics), plural(len(cfg.GetStorage().GetTargets()),
					"storage target")); err != nil {
				return err
			}
			if !yes {
				if err := confirm(cmd, cfg.GetName()); err != nil {
					return err
				}
			}
			// The time at the prompt must not count, or the command could time out halfway.
			ctx, cancel = context.WithTimeout(cmd.Context(), f.timeout)
			defer cancel()
			if removal, err = rollout.PrepareRemoval(ctx, brokers, cfg.Names()); err != nil { // a process may have started
				return err
			}
			if err := checkReplacement(ctx, brokers, cfg, removal); err != nil {
				return err
			}
			// The databases go first. If that fails, the old version still allows the command to be repeated.
			if err := emptyTargets(ctx, app, cfg); err != nil {
				return err
			}
			if err := removal.Apply(ctx); err != nil {
				return err
			}
			update, err := rollout.PrepareUpdate(ctx, brokers, cfg)
			if err != nil {
				return err
			}
			update.Reason = reason
			version, err := update.Apply(ctx, author())
			if err != nil {
				return err
			}
			if f.json {
				return terminal.WriteJSON(cmd.OutOrStdout(), replaceResultOf(cfg, removal, version))
			}
			_, err = terminal.Fprintf(out, "done: version %d of %s in %s is published, and the old data is deleted\n",
				version.GetVersion(), cfg.GetName(), cfg.GetEnvironment())
			return err
		},
	}
	f.add(cmd, app, 2*time.Minute)
	cmd.Flags().BoolVar(&yes, "yes", false, "skip the confirmation prompt")
	cmd.Flags().StringVar(&reason, "reason", "", "reason to record in the audit log")
	return cmd
}

// replaceResult is the output of "platform replace --json".
type replaceResult struct {
	Platform    string `json:"platform"`
	Environment string `json:"environment"`
	// Version is the newly published version.
	Version uint64 `json:"version"`
	// Replaced is the last version of the deleted platform.
	Replaced uint64 `json:"replaced"`
	// Topics are the deleted topics.
	Topics []string `json:"topics"`
	// Groups are the deleted consumer groups.
	Groups []string `json:"groups"`
	// Targets are the storage targets whose rows were deleted.
	Targets []string `json:"targets"`
}

func replaceResultOf(cfg platformfile.Config, removal *rollout.Removal, version *rkcyv1.PlatformVersion) replaceResult {
	r := replaceResult{
		Platform: cfg.GetName(), Environment: cfg.GetEnvironment(), Version: version.GetVersion(), Replaced: removal.Version.GetVersion(),
		Topics: append([]string{}, removal.Topics...), Groups: append([]string{}, removal.Groups...), Targets: []string{},
	}
	for _, t := range cfg.GetStorage().GetTargets() {
		r.Targets = append(r.Targets, t.GetName())
	}
	return r
}

// checkReplacement returns an error if the brokers cannot host the new platform.
func checkReplacement(ctx context.Context, brokers kafka.Config, cfg platformfile.Config, removal *rollout.Removal) error {
	admin, err := kafka.NewAdmin(brokers)
	if err != nil {
		return err
	}
	defer admin.Close()
	if err := cfg.CheckMissed(nil); err != nil {
		return err
	}
	config, err := rollout.FirstConfig(ctx, admin, cfg)
	if err != nil {
		return err
	}
	kept, err := admin.Topics(ctx)
	if err != nil {
		return err
	}
	for _, topic := range removal.Topics {
		delete(kept, topic)
	}
	if _, err := rollout.Plan(nil, config, kept); err != nil { // an event topic may have another partition count
		return err
	}
	return removal.CheckReplacement(ctx, config)
}

// emptyTargets deletes the rows of all storage targets, after it has checked that each one allows that.
func emptyTargets(ctx context.Context, app node.Application, cfg platformfile.Config) error {
	if err := eachTarget(app, cfg, nil, io.Discard, func(t targetSession) error { return t.CanEmpty(ctx) }); err != nil {
		return err
	}
	return eachTarget(app, cfg, nil, io.Discard, func(t targetSession) error { return t.Empty(ctx) })
}

// confirm prompts the user to type name, and returns an error for any other input.
func confirm(cmd *cobra.Command, name string) error {
	if f, ok := cmd.InOrStdin().(*os.File); ok && !term.IsTerminal(int(f.Fd())) {
		return usagef("standard input is not a terminal; confirm with --yes")
	}
	if _, err := terminal.Fprintf(cmd.OutOrStdout(), "Type %s to confirm the deletion: ", name); err != nil {
		return err
	}
	line, err := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
	if typed := strings.TrimSpace(line); typed != name {
		return usagef("the confirmation %q is not %q; nothing was done", typed, name)
	}
	return err
}
