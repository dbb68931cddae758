package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/configset"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func newConfig(app node.Application) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Show and replace config Concerns, the shared data that every handler can read",
		Args:  cobra.ArbitraryArgs,
		RunE:  edgecmd.Group,
	}
	cmd.AddCommand(newConfigReplace(app), newConfigShow(app))
	return cmd
}

func newConfigReplace(app node.Application) *cobra.Command {
	at := configFlags{fileFlag: "platform-file"}
	var file string
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "replace [NAME]",
		Short: "Replace all instances of a config Concern with those in a file",
		Long: `Replace all instances of a config Concern with those in a file, and show the changes.

A config Concern holds shared data that every handler can read. The file is a YAML or JSON
list of all instances of the config Concern NAME. You can omit NAME if the application has
only one config Concern. Instances that are not in the file are removed. The replacement is
atomic: a handler sees either all the old instances or all the new ones.

If the file is invalid, all errors are reported and nothing is changed. If two commands
replace the same config Concern at the same time, one of them fails; you can run it again.`,
		Example: fmt.Sprintf("  %[1]s config replace %[2]s-f %[3]s.yaml --dry-run\n  %[1]s config replace %[2]s-f %[3]s.yaml",
			app.Name, exampleName(app), app.ConfigConcerns[0].Name),
		RunE: func(cmd *cobra.Command, args []string) error {
			definition, err := configConcern(app, cmd, args)
			if err != nil {
				return err
			}
			if file == "" {
				return usagef("--file is required; it must list all instances of %s", definition.Name)
			}
			data, err := reload.ReadText(file)
			if errors.Is(err, fs.ErrNotExist) {
				return usagef("file %s does not exist", file)
			}
			if err != nil {
				return usagef("%w", err)
			}
			instances, err := configset.Parse(definition, data, file)
			if err != nil {
				return err
			}
			return at.with(cmd, app, func(ctx context.Context, log kafka.Config, names topology.Names) error {
				r, err := configset.PrepareReplace(ctx, log, names, definition, instances)
				if err != nil {
					return err
				}
				return applyReplace(ctx, cmd, r, definition.Name, dryRun)
			})
		},
	}
	at.add(cmd, app)
	cmd.Flags().StringVarP(&file, "file", "f", "", "YAML or JSON file that lists all instances of the config Concern")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the changes without publishing them")
	return cmd
}

func applyReplace(ctx context.Context, cmd *cobra.Command, r *configset.Replacement, name string, dryRun bool) error {
	out := cmd.OutOrStdout()
	if len(r.Changes) == 0 {
		_, err := terminal.Fprintf(out, "nothing to do: %s has had exactly these instances since version %d\n",
			name, r.Current.GetVersion())
		return err
	}
	for _, c := range r.Changes {
		if _, err := terminal.Fprintf(out, "%v\n", c); err != nil {
			return err
		}
	}
	if dryRun {
		_, err := terminal.Fprintf(out, "dry run: %d changes to %s were not applied\n", len(r.Changes), name)
		return err
	}
	version, err := r.Apply(ctx, author())
	if err != nil {
		return err
	}
	_, err = terminal.Fprintf(out, "done: version %d, %d instances of %s\n", version.GetVersion(), len(version.GetInstances()), name)
	return err
}

// configConcern returns the config Concern named by args. The name is optional if the application
// has only one.
func configConcern(app node.Application, cmd *cobra.Command, args []string) (configset.Definition, error) {
	known := configNames(app.ConfigConcerns)
	switch {
	case len(args) > 1:
		return configset.Definition{}, usagef("%s takes one name, but also got %q; see %s --help",
			cmd.CommandPath(), args[1], cmd.CommandPath())
	case len(args) == 1:
		for _, d := range app.ConfigConcerns {
			if d.Name == args[0] {
				return configset.Definition(d), nil
			}
		}
		return configset.Definition{}, usagef("%s has no config Concern %q; available config Concerns: %s", app.Name, args[0], known)
	case len(app.ConfigConcerns) > 1:
		return configset.Definition{}, usagef("a name is required; the config Concerns are %s", known)
	}
	return configset.Definition(app.ConfigConcerns[0]), nil
}

func configNames(all []rkcyimpl.ConfigConcern) string {
	names := make([]string, len(all))
	for i, d := range all {
		names[i] = d.Name
	}
	return strings.Join(names, ", ")
}

// exampleName returns the NAME argument for examples, or "" if it can be omitted.
func exampleName(app node.Application) string {
	if len(app.ConfigConcerns) == 1 {
		return ""
	}
	return app.ConfigConcerns[0].Name + " "
}

// configFlags are the flags shared by the config commands.
type configFlags struct {
	platform fileFlags
	logs     logFlags
	timeout  time.Duration
	// fileFlag, if set, renames the platform file flag, for commands that use --file themselves.
	fileFlag string
}

func (f *configFlags) add(cmd *cobra.Command, app node.Application) {
	f.platform.addNamed(cmd, app, f.fileFlag)
	f.logs.add(cmd, "error")
	cmd.Flags().DurationVar(&f.timeout, "timeout", 30*time.Second, "time limit for the command")
}

// with loads the broker configuration and passes it to the callback, along with a context that
// applies the command's timeout.
func (f *configFlags) with(cmd *cobra.Command, app node.Application, do func(context.Context, kafka.Config, topology.Names) error) error {
	cfg, brokers, err := brokersOf(cmd, app, &f.platform, &f.logs)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), f.timeout)
	defer cancel()
	return do(ctx, brokers, cfg.Names())
}

// configSet is a published set of instances in the output of "config show --json".
type configSet struct {
	Concern   string            `json:"concern"`
	Version   uint64            `json:"version"`
	Time      *time.Time        `json:"time,omitempty"`
	Author    string            `json:"author,omitempty"`
	Instances []json.RawMessage `json:"instances"`
}

func newConfigShow(app node.Application) *cobra.Command {
	var at configFlags
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "show [NAME]",
		Short: "Show the current instances of config Concerns",
		Long: `Show the current instances of the config Concern NAME, or of every config Concern if NAME
is omitted. A config Concern holds shared data that every handler can read.

With --json, the output is an array with one object per config Concern. You can save an
object's "instances" array to a file, edit it, and pass that file to "config replace".`,
		RunE: func(cmd *cobra.Command, args []string) error {
			wanted := make([]configset.Definition, 0, len(app.ConfigConcerns))
			if len(args) > 0 {
				one, err := configConcern(app, cmd, args)
				if err != nil {
					return err
				}
				wanted = append(wanted, one)
			} else {
				for _, d := range app.ConfigConcerns {
					wanted = append(wanted, configset.Definition(d))
				}
			}
			return at.with(cmd, app, func(ctx context.Context, log kafka.Config, names topology.Names) error {
				latest := map[string]*rkcyv1.ConfigVersion{}
				if err := configset.Read(ctx, log, names, func(v *rkcyv1.ConfigVersion) { latest[v.GetConcern()] = v }); err != nil {
					return err
				}
				sets := make([]configSet, len(wanted))
				for i, d := range wanted {
					var err error
					sets[i], err = configSetOf(d, latest[d.Name])
					if err != nil {
						return err
					}
				}
				if asJSON {
					return terminal.WriteJSON(cmd.OutOrStdout(), sets)
				}
				return printSets(cmd.OutOrStdout(), sets)
			})
		},
	}
	at.add(cmd, app)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the result as JSON")
	return cmd
}

func configSetOf(d configset.Definition, v *rkcyv1.ConfigVersion) (configSet, error) {
	s := configSet{Concern: d.Name, Version: v.GetVersion(), Instances: []json.RawMessage{}}
	if v == nil {
		return s, nil
	}
	set, err := d.Decode(v)
	if err != nil {
		return s, err
	}
	at := set.Time.UTC()
	s.Time, s.Author = &at, set.Author
	for _, key := range slices.Sorted(maps.Keys(set.Instances)) {
		s.Instances = append(s.Instances, json.RawMessage(configset.JSON(set.Instances[key])))
	}
	return s, nil
}

func printSets(out io.Writer, sets []configSet) error {
	for _, s := range sets {
		line := fmt.Sprintf("%s: nothing was published", s.Concern)
		if s.Time != nil {
			line = fmt.Sprintf("%s: %d instances, version %d, published %s by %s",
				s.Concern, len(s.Instances), s.Version, s.Time.Format(time.RFC3339), s.Author)
		}
		if _, err := terminal.Fprintf(out, "%v\n", line); err != nil {
			return err
		}
		for _, i := range s.Instances {
			if _, err := terminal.Fprintf(out, "  %s\n", terminal.JSON(i)); err != nil {
				return err
			}
		}
	}
	return nil
}
