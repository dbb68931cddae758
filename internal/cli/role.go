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

// Role names, used as commands and in the output of "run --runner process".
const (
	roleProcess = "process"
	roleStorage = "storage"
	roleEdge    = "edge"
)

// roleFlags are the flags of a command that runs one role.
type roleFlags struct {
	run      runFlags
	concerns []string
	targets  []string
	child    childFlags
}

// childFlags are hidden flags that "run --runner process" passes to its children.
type childFlags struct {
	// untilStdinEnds makes the process exit when its standard input is closed.
	untilStdinEnds bool
	// parentServers selects the parent's embedded servers, whose addresses are in the environment,
	// instead of those in the platform file.
	parentServers bool
}

func (f *roleFlags) add(cmd *cobra.Command, app node.Application) {
	f.run.file.add(cmd, app)
	f.run.logs.add(cmd, "warn")
	f.run.telemetry.add(cmd, metricsOff)
	f.run.addInsecure(cmd)
	f.run.cluster.add(cmd)
	flags := cmd.Flags()
	flags.StringVar(&f.run.readyFile, "ready-file", "", "when the process is ready, write its addresses to this file as JSON")
	flags.BoolVar(&f.child.untilStdinEnds, "until-stdin-ends", false, "exit when standard input is closed, so that a child does not outlive its parent")
	flags.BoolVar(&f.child.parentServers, "parent-servers", false, "use the embedded broker and database that the parent process started")
	_ = flags.MarkHidden("until-stdin-ends")
	_ = flags.MarkHidden("parent-servers")
}

func (f *roleFlags) addSession(cmd *cobra.Command) {
	cmd.Flags().DurationVar(&f.run.session, "session-timeout", defaults.SessionTimeout, "how long this process may go without sending a heartbeat to Kafka before other processes take over its partitions")
}

func (f *roleFlags) addConcerns(cmd *cobra.Command, app node.Application, usage string) {
	cmd.Flags().StringSliceVar(&f.concerns, "concern", nil, usage+" (repeatable)")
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
		names = append(names, c.Name)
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

The addresses of Kafka and the databases come from the platform file, flags or environment
variables. If a "run --embedded" is running in the same directory, the process uses its
servers, unless you specify a platform file or other servers. With your own servers, run
"platform update" and "db migrate" first.

You can start any number of these processes, on any machines. If one stops, another takes
over its work. Processors beyond active_processors in the platform file are standbys.

When it is ready, it prints a line that begins with "ready". On the first interrupt (Ctrl-C),
it finishes the work in progress and then exits. On the second, it exits immediately.`

func newProcess(app node.Application) *cobra.Command {
	var f roleFlags
	cmd := &cobra.Command{
		Use:     roleProcess,
		Short:   "Run a processor, which executes transactions or waits as a standby",
		Long:    "Run a processor, which executes transactions or waits as a standby." + roleHelp,
		Example: fmt.Sprintf("  %[1]s process\n  %[1]s process --concern %[2]s", app.Name, firstConcern(app)),
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runRole(cmd, app, f, roleProcess, node.Roles{Processor: true})
		},
	}
	f.add(cmd, app)
	f.addConcerns(cmd, app, "work only on this Concern, which requires active_processors: all")
	f.addSession(cmd)
	return cmd
}

func newStorage(app node.Application) *cobra.Command {
	var f roleFlags
	cmd := &cobra.Command{
		Use:     roleStorage,
		Short:   "Run storage workers, which write committed changes to the databases",
		Long:    "Run storage workers, which write committed changes to the databases.\n\nOne worker at a time writes all Concerns to a storage target, and the others stand by." + roleHelp,
		Example: fmt.Sprintf("  %[1]s storage\n  %[1]s storage --target main", app.Name),
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runRole(cmd, app, f, roleStorage, node.Roles{Storage: true})
		},
	}
	f.add(cmd, app)
	f.addConcerns(cmd, app, "run only the change handlers of this Concern; the databases still get all Concerns")
	cmd.Flags().StringSliceVar(&f.targets, "target", nil, "write only to this storage target (repeatable)")
	completeTargets(cmd, app, &f.run.file)
	f.addSession(cmd)
	return cmd
}

// addEdgeServe adds the subcommand that runs an edge. It is called "serve", or "serve-edge" if the
// application has an RPC of that name.
func addEdgeServe(edge *cobra.Command, app node.Application) {
	var f roleFlags
	name := edgeServeName(edge)
	cmd := &cobra.Command{
		Use: name, Annotations: map[string]string{edgeRole: "true"},
		Short: "Run an edge, which serves requests over HTTP and gRPC",
		Long: `Run an edge, which serves requests over HTTP and gRPC.

An edge needs the Kafka brokers and running processors, but no database. You can start several
edges at different addresses. They find each other and the processors through the platform's
Kafka topic. Run "edge nodes" to list the processes that an edge has found.

The edge serves the admin API only with --admin-api, or if it joins a "run --embedded" in the
same directory. Otherwise, run "portal" on a private address for operators.

When it is ready, it prints a line that begins with "ready". On the first interrupt (Ctrl-C),
it finishes the requests in progress and then exits. On the second, it exits immediately.`,
		Example: fmt.Sprintf("  %[1]s edge %[2]s --http 127.0.0.1:12370 --grpc 127.0.0.1:12371", app.Name, name),
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := rejectInherited(cmd); err != nil {
				return err
			}
			return runRole(cmd, app, f, roleEdge, node.Roles{Edge: true})
		},
	}
	f.add(cmd, app)
	_ = cmd.Flags().MarkHidden("postgres")
	f.run.addAddresses(cmd)
	// Hide the flags inherited from the parent "edge" command. They configure a client that sends requests to an
	// edge, and do not apply to running one.
	hideInherited(cmd)
	edge.AddCommand(cmd)
}

// edgeServeName returns the name of the subcommand that runs an edge.
func edgeServeName(edge *cobra.Command) string {
	for _, c := range edge.Commands() {
		if c.Name() == "serve" && c.Annotations[edgeRole] == "" {
			return "serve-edge"
		}
	}
	return "serve"
}

// edgeRole is the annotation that marks the command that runs an edge.
const edgeRole = "edge-role"

// hideInherited omits inherited flags from a command's help.
func hideInherited(cmd *cobra.Command) {
	cmd.SetUsageTemplate(strings.ReplaceAll(cmd.UsageTemplate(), "{{if .HasAvailableInheritedFlags}}", "{{if false}}"))
}

// rejectInherited returns a usage error if one of the client flags inherited from the "edge" command, such
// as --timeout, is set. These flags apply only to commands that send a request to an edge.
func rejectInherited(cmd *cobra.Command) error {
	for _, name := range []string{"edge", "json", "timeout", "idempotency-key", "tls-ca", "tls-server-name", "token-file", "api-key-file"} {
		if flag := cmd.InheritedFlags().Lookup(name); flag != nil && flag.Changed {
			return usagef("--%s applies only to requests, not to %s; see %s --help", name, cmd.CommandPath(), cmd.CommandPath())
		}
	}
	return nil
}

// firstConcern returns a Concern name to use in examples.
func firstConcern(app node.Application) string {
	if len(app.Concerns) == 0 {
		return "CONCERN"
	}
	return app.Concerns[0].Name
}

// newEdge returns the "edge" command, with a subcommand for each RPC of the application's service,
// if it has one.
func newEdge(app node.Application) *cobra.Command {
	s := app.MainService()
	if s.Descriptor == nil {
		return &cobra.Command{Use: roleEdge, Short: "Run an edge, which serves requests over HTTP and gRPC", Args: cobra.ArbitraryArgs, RunE: edgecmd.Group}
	}
	cfg := edgeConfig(app)
	cfg.Service, cfg.OpenAPI, cfg.Examples = s.Descriptor, s.OpenAPI, app.Examples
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
	cfg, err := f.run.file.load(app)
	if err != nil {
		return err
	}
	if err := f.run.override(&cfg); err != nil {
		return err
	}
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
	if _, joins := f.run.file.localRun(app); joins && roles.Edge && !f.child.parentServers {
		f.run.develop(&cfg, "."+app.Name)
	}
	tokens, err := f.run.issuer(cfg)
	if err != nil {
		return err
	}
	if f.child.parentServers {
		primary := cfg.Primary()
		useEmbeddedServers(&cfg, os.Getenv(platformfile.EnvKafkaBootstrap), firstOf(os.Getenv(platformfile.EnvPostgresDSN), primary.GetDsn()))
	}
	ctx := cmd.Context()
	if f.child.untilStdinEnds {
		var stop context.CancelFunc
		ctx, stop = context.WithCancel(ctx)
		defer stop()
		go func() {
			_, _ = io.Copy(io.Discard, cmd.InOrStdin())
			stop()
		}()
	}
	return serve(ctx, serveConfig{
		app: app, cfg: cfg, flags: f.run, out: cmd.OutOrStdout(), role: name,
		node: node.Config{
			Application: app, Platform: cfg, Roles: roles, Concerns: f.concerns, Targets: f.targets, Cluster: gossip,
			Portal: f.run.portal.config(), DevTokens: tokens, SessionTimeout: f.run.session, Logger: logger,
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

// roleAdmin is the role that runs the platform's maintenance.
const roleAdmin = registry.RoleAdmin

func newAdmin(app node.Application) *cobra.Command {
	var f roleFlags
	cmd := &cobra.Command{
		Use:   roleAdmin,
		Short: "Run an admin process, which does the platform's maintenance",
		Long: `Run an admin process, which does the platform's maintenance. The maintenance tasks are:

  - deleting Kafka records that are no longer needed
  - deleting the old topics that repartitioning leaves behind
  - restoring topic settings that were changed manually
  - fencing (locking out) processes that do not acknowledge the published configuration

Only one process does the maintenance at a time; any other admin processes are standbys. If no
admin process is running, a processor or storage process does the maintenance instead. The
admin process needs the Kafka brokers, but no database.

When it is ready, it prints a line that begins with "ready".`,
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
