package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// Roles of a platform, as commands and in the output of "run --runner process".
const (
	roleProcess = "process"
	roleStorage = "storage"
	roleEdge    = "edge"
)

// roleFlags are those of a command that runs one role.
type roleFlags struct {
	run      runFlags
	concerns []string
	targets  []string
	child    childFlags
}

// childFlags are set by a parent that runs the role as its child.
type childFlags struct {
	// lease makes the process end when its standard input does.
	lease bool
	// ownServers says that the servers are those that the parent brought along:
	// one target, whose address is in the environment.
	ownServers bool
}

func (f *roleFlags) add(cmd *cobra.Command, app node.Application) {
	f.run.file.add(cmd, app)
	f.run.logs.add(cmd, "warn")
	f.run.telemetry.add(cmd, metricsOff)
	f.run.addInsecure(cmd)
	f.run.cluster.add(cmd)
	flags := cmd.Flags()
	flags.StringVar(&f.run.readyFile, "ready-file", "", "when the process is ready, write its addresses to this file as JSON")
	flags.BoolVar(&f.child.lease, "until-stdin-ends", false, "end when standard input does, so that no child outlives its parent")
	flags.BoolVar(&f.child.ownServers, "parent-servers", false, "use the servers of a parent that runs them itself")
	_ = flags.MarkHidden("until-stdin-ends")
	_ = flags.MarkHidden("parent-servers")
}

func (f *roleFlags) addSession(cmd *cobra.Command) {
	cmd.Flags().DurationVar(&f.run.session, "session-timeout", defaults.SessionTimeout, "after how long without a sign of life others take over the partitions of a process")
}

func (f *roleFlags) addConcerns(cmd *cobra.Command, app node.Application) {
	cmd.Flags().StringSliceVar(&f.concerns, "concern", nil, "serve only this Concern (repeatable)")
	completeConcerns(cmd, app)
}

// completeConcerns suggests the values of --concern.
func completeConcerns(cmd *cobra.Command, app node.Application) {
	_ = cmd.RegisterFlagCompletionFunc("concern", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return concernNames(app), cobra.ShellCompDirectiveNoFileComp
	})
}

func concernNames(app node.Application) []string {
	var names []string
	for _, c := range app.AllConcerns() {
		names = append(names, c.Definition.Name)
	}
	return names
}

// completeTargets suggests the values of --target.
func completeTargets(cmd *cobra.Command, app node.Application, file *fileFlags) {
	_ = cmd.RegisterFlagCompletionFunc("target", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		var names []string
		if cfg, err := file.load(app); err == nil {
			for _, t := range cfg.GetStorage().GetTargets() {
				names = append(names, t.GetName())
			}
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	})
}

const roleHelp = `

It uses the servers that the platform file, flags or variables name, whose topics
and tables "platform update" and "db migrate" have made; where none is named, in the
folder of "run --embedded", those of that run. Started several times, on
as many machines as you like, the processes share the partitions; when one ends,
the others take over what it had.

When it serves, it prints one line that begins with "ready". An interrupt finishes
what was taken in; a second one ends at once.`

func newProcess(app node.Application) *cobra.Command {
	var f roleFlags
	cmd := &cobra.Command{
		Use:     roleProcess,
		Short:   "Run a processor: run the transactions of its share of the partitions",
		Long:    "Run a processor: run the transactions of its share of the partitions." + roleHelp,
		Example: fmt.Sprintf("  %[1]s process\n  %[1]s process --concern %[2]s", app.Name, firstConcern(app)),
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runRole(cmd, app, f, roleProcess, node.Roles{Processor: true})
		},
	}
	f.add(cmd, app)
	f.addConcerns(cmd, app)
	f.addSession(cmd)
	return cmd
}

func newStorage(app node.Application) *cobra.Command {
	var f roleFlags
	cmd := &cobra.Command{
		Use:     roleStorage,
		Short:   "Run storage workers: bring committed changes into the databases",
		Long:    "Run storage workers: bring committed changes into the databases." + roleHelp,
		Example: fmt.Sprintf("  %[1]s storage\n  %[1]s storage --target main --concern %[2]s", app.Name, firstConcern(app)),
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runRole(cmd, app, f, roleStorage, node.Roles{Storage: true})
		},
	}
	f.add(cmd, app)
	f.addConcerns(cmd, app)
	cmd.Flags().StringSliceVar(&f.targets, "target", nil, "write only to this storage target (repeatable)")
	completeTargets(cmd, app, &f.run.file)
	f.addSession(cmd)
	return cmd
}

// addEdgeServe gives the command for requests one more word, which runs an edge.
// Where an rpc has that word already, the edge is run by "serve-edge".
func addEdgeServe(edge *cobra.Command, app node.Application) {
	var f roleFlags
	name := edgeServeName(edge)
	cmd := &cobra.Command{
		Use: name, Annotations: map[string]string{edgeRole: "true"},
		Short: "Run an edge: serve requests over HTTP and gRPC",
		Long: `Run an edge: serve requests over HTTP and gRPC.

It needs the brokers and no database; processors have to run beside it. Started
several times, at addresses of their own, edges find each other, and the
processors, by what the platform topic says of them; "nodes" shows who is there.

When it serves, it prints one line that begins with "ready". An interrupt finishes
the requests that it has; a second one ends at once.`,
		Example: fmt.Sprintf("  %[1]s edge %[2]s --http 127.0.0.1:12370 --grpc 127.0.0.1:12371", app.Name, name),
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := refuseInherited(cmd); err != nil {
				return err
			}
			return runRole(cmd, app, f, roleEdge, node.Roles{Edge: true})
		},
	}
	f.add(cmd, app)
	_ = cmd.Flags().MarkHidden("postgres")
	f.run.addAddresses(cmd)
	// The flags of requests are not its own.
	hideInherited(cmd)
	edge.AddCommand(cmd)
}

// edgeServeName is the word that runs an edge.
func edgeServeName(edge *cobra.Command) string {
	for _, c := range edge.Commands() {
		if c.Name() == "serve" && c.Annotations[edgeRole] == "" {
			return "serve-edge"
		}
	}
	return "serve"
}

// edgeRole marks the command that runs an edge.
const edgeRole = "edge-role"

// hideInherited leaves the flags of requests out of the help of a command that
// has no use for them.
func hideInherited(cmd *cobra.Command) {
	cmd.SetUsageTemplate(strings.ReplaceAll(cmd.UsageTemplate(), "{{if .HasAvailableInheritedFlags}}", "{{if false}}"))
}

// refuseInherited reports flags of requests, which would be without effect.
func refuseInherited(cmd *cobra.Command) error {
	for _, name := range []string{"edge", "json", "timeout", "idempotency-key", "tls-ca", "tls-server-name", "token-file", "api-key-file"} {
		if flag := cmd.InheritedFlags().Lookup(name); flag != nil && flag.Changed {
			return usagef("--%s is for requests, not for %s; see %s --help", name, cmd.CommandPath(), cmd.CommandPath())
		}
	}
	return nil
}

// firstConcern is the name in examples.
func firstConcern(app node.Application) string {
	if len(app.Concerns) == 0 {
		return "CONCERN"
	}
	return app.Concerns[0].Definition.Name
}

// newEdge returns the command that sends requests, without a word where the
// application has no service to call.
func newEdge(app node.Application) *cobra.Command {
	if app.Service == nil {
		return &cobra.Command{Use: roleEdge, Short: "Run an edge", Args: cobra.ArbitraryArgs, RunE: edgecmd.Group}
	}
	cfg := edgeConfig(app)
	cfg.Service, cfg.OpenAPI, cfg.Examples = app.Service, app.OpenAPI, app.Examples
	return edgecmd.New(cfg)
}

func runRole(cmd *cobra.Command, app node.Application, f roleFlags, name string, roles node.Roles) error {
	logger, err := f.run.logs.logger(cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	if err := f.run.dropReadyFile(); err != nil {
		return err
	}
	gossip, err := f.run.cluster.config()
	if err != nil {
		return err
	}
	kept, err := f.run.store.config()
	if err != nil {
		return err
	}
	cfg, err := f.run.file.load(app)
	if err != nil {
		return err
	}
	f.run.override(&cfg)
	listeners := []listener{{"metrics", f.run.telemetry.metrics}}
	if roles.Edge {
		listeners = append(listeners, listener{"HTTP", cfg.GetEdge().GetHttp()}, listener{"gRPC", cfg.GetEdge().GetGrpc()})
	}
	if roles.Portal {
		listeners = append(listeners, f.run.portal.listeners()...)
	}
	if err := f.run.checkExposed(listeners...); err != nil {
		return err
	}
	if f.child.ownServers {
		primary := cfg.Primary()
		useOwnServers(&cfg, os.Getenv(platformfile.EnvKafkaBootstrap), firstOf(os.Getenv(platformfile.EnvPostgresDSN), primary.GetDsn()))
	}
	ctx := cmd.Context()
	if f.child.lease {
		var stop context.CancelFunc
		ctx, stop = context.WithCancel(ctx)
		defer stop()
		go func() {
			_, _ = io.Copy(io.Discard, cmd.InOrStdin())
			stop()
		}()
	}
	return serve(ctx, served{
		app: app, cfg: cfg, flags: f.run, out: cmd.OutOrStdout(), role: name,
		node: node.Config{
			Application: app, Platform: cfg, Roles: roles, Concerns: f.concerns, Targets: f.targets, Cluster: gossip, Store: kept,
			Portal: f.run.portal.config(), SessionTimeout: f.run.session, Logger: logger,
		},
	})
}

func firstOf(values ...string) string {
	for _, v := range values {
		if v != "" {
			return v
		}
	}
	return ""
}

// roleAdmin is the role that does the chores of the platform.
const roleAdmin = registry.RoleAdmin

func newAdmin(app node.Application) *cobra.Command {
	var f roleFlags
	cmd := &cobra.Command{
		Use:   roleAdmin,
		Short: "Run an admin: do the chores of the platform",
		Long: `Run an admin: do the chores of the platform. Records that nobody needs any more are
deleted, topics of former generations are removed, settings of topics that somebody
has changed are put right, and processes that do not go by a published version are
fenced.

One process does that at a time. Started several times, the others wait until it
ends. Without any, a process with processors or storage workers does it beside its
work. It needs the brokers and no database.

When it serves, it prints one line that begins with "ready".`,
		Example: fmt.Sprintf("  %[1]s admin\n  %[1]s admin -f platform.yaml", app.Name),
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runRole(cmd, app, f, roleAdmin, node.Roles{Admin: true})
		},
	}
	f.add(cmd, app)
	_ = cmd.Flags().MarkHidden("postgres")
	f.addSession(cmd)
	return cmd
}
