package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/datadir"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// envZone is the default of --zone.
const envZone = "RKCY_ZONE"

type runFlags struct {
	file      fileFlags
	logs      logFlags
	telemetry telemetryFlags
	cluster   clusterFlags
	store     storeFlags
	embedded  bool
	update    bool
	dataDir   string
	kafkaAddr string
	readyFile string
	runner    string
	session   time.Duration
	zone      string
	waivers   waivers
	devKey    string
	roles     roleFlags
	portal    portalFlags
	dev       devFlags
}

// dropReadyFile removes the ready file of an earlier run, whose addresses would be stale.
func (f *runFlags) dropReadyFile() error {
	if f.readyFile == "" {
		return nil
	}
	if err := os.Remove(f.readyFile); err != nil && !os.IsNotExist(err) {
		return usagef("--ready-file: %w", err)
	}
	return nil
}

// useEmbeddedServers replaces the servers in cfg with an embedded broker and database.
func useEmbeddedServers(cfg *platformfile.Config, bootstrap, dsn string) {
	cfg.Kafka = &platformv1.Kafka{Bootstrap: &bootstrap}
	cfg.Storage = &platformv1.Storage{
		Targets: []*platformv1.Target{{Name: new("main"), Dsn: &dsn}}, History: new(cfg.GetStorage().GetHistory()),
		TraceCalls: new(cfg.GetStorage().GetTraceCalls()), FlowControl: new(cfg.GetStorage().GetFlowControl()),
	}
}

func newRun(app node.Application) *cobra.Command {
	var f runFlags
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the application, with all roles or some of them",
		Long: `Run processors, storage workers, an edge and the web portal in one process.

With --embedded, the command starts its own Kafka-compatible broker and PostgreSQL server,
so you do not need to install either. Both keep their data in --data-dir. With the default
directory, other commands in the same working directory find these servers automatically.
If $RKCY_POSTGRES_DSN or another override names a database, the command migrates and uses that
one instead of starting PostgreSQL. The data directory records it for later runs. If the edge
listens on loopback without authentication, it also serves the admin API and accepts
development tokens; see "platform token".

Without --embedded, it connects to your own Kafka and PostgreSQL servers. Run "platform update"
and "db migrate" first, or add --update. An edge or a portal then requires edge.auth in the
platform file, or --allow-unauthenticated.

You can start more such processes, without --embedded. Each serves requests, but by default only
one runs transactions, and the others are standbys; see active_processors in the platform file.

With --role, the process runs only some roles. Start any number of each, on any machines:

  process   executes transactions, or waits as a standby
  storage   writes committed changes to the databases, and runs change handlers
  edge      serves requests over HTTP and gRPC; it needs no database
  portal    serves the web portal and the admin API, with the edge's TLS and authentication
  admin     does the maintenance, such as deleting old records, which otherwise falls to a
            process with the role process or storage

With --runner process, each role runs in its own child process, which is restarted if it fails.

When everything is running, it prints a line that begins with "ready" and lists the
addresses in use. On the first interrupt (Ctrl-C), it finishes the requests that it has
accepted and then exits. On the second, it exits immediately.`,
		Example: fmt.Sprintf("  %[1]s run --embedded\n  %[1]s run --role process --role storage -f platform.yaml\n"+
			"  %[1]s run --role edge --set edge.http=127.0.0.1:0 --set edge.grpc=127.0.0.1:0 --ready-file ready.json", app.Name),
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			roles, err := f.selectRoles(cmd)
			if err != nil {
				return err
			}
			f.waivers.unauthenticatedOnLoopback = app.UnauthenticatedOnLoopback && !cmd.Flags().Changed(unauthenticatedFlag)
			ctx, stop := context.WithCancel(cmd.Context())
			defer stop()
			if f.roles.untilStdinEnds {
				go func() {
					_, _ = io.Copy(io.Discard, cmd.InOrStdin())
					stop()
				}()
			}
			return run(ctx, app, f, roles, cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}
	f.file.add(cmd, app)
	f.logs.add(cmd, "warn")
	f.telemetry.add(cmd, "a free loopback port if --embedded is given, otherwise "+metricsOff)
	flags := cmd.Flags()
	flags.BoolVar(&f.embedded, "embedded", false, "also start an embedded broker and, unless an override names a database, PostgreSQL")
	flags.StringVar(&f.dataDir, "data-dir", "."+app.Name,
		"with --embedded, the directory in which the broker and the database keep their data")
	flags.StringVar(&f.kafkaAddr, "kafka-listen", "127.0.0.1:0",
		"with --embedded, the host:port on which the broker listens; port 0 picks a free port")
	flags.BoolVar(&f.update, "update", false, "run \"platform update\" and \"db migrate\" before starting (--embedded implies this flag)")
	flags.StringVar(&f.devKey, "dev-key", "",
		"run in development mode, with the key in this file, which is created if necessary: callers with the key\n"+
			"have full access, and others can get a token for any end user (see \"platform token\"). Never use it in production")
	f.roles.add(cmd, app, &f.file)
	f.portal.add(cmd)
	f.dev.add(cmd)
	f.waivers.add(cmd)
	f.cluster.add(cmd)
	f.store.add(cmd)
	flags.StringVar(&f.runner, "runner", runnerRoutine,
		"how to run the roles: \"routine\" runs them all in this process, and \"process\" starts a child process for each role")
	_ = cmd.RegisterFlagCompletionFunc("runner", cobra.FixedCompletions([]string{runnerRoutine, runnerProcess},
		cobra.ShellCompDirectiveNoFileComp))
	flags.StringVar(&f.readyFile, "ready-file", "", "when everything is running, write the addresses of all servers to this file as JSON")
	flags.DurationVar(&f.session, "session-timeout", defaults.SessionTimeout,
		"how long this process may go without sending a heartbeat to Kafka before other processes take over its partitions")
	flags.StringVar(&f.zone, "zone", "",
		"the zone of this process, as the brokers name it in broker.rack; its commits then go to a broker there (default $"+envZone+")")
	return cmd
}

// Addresses is the content of a ready file: the JSON file that a process writes after it has started, so
// that other programs can find its servers. An address is empty if the process does not use it or does not
// know it yet.
type Addresses struct {
	HTTP     string `json:"http"`
	GRPC     string `json:"grpc"`
	Kafka    string `json:"kafka"`
	Postgres string `json:"postgres"`
	// Portal is the HTTP address of the portal.
	Portal string `json:"portal,omitempty"`
	// PortalGRPC is the gRPC address of the portal's API.
	PortalGRPC string `json:"portal_grpc,omitempty"`
	// Metrics is the address that Prometheus scrapes.
	Metrics string `json:"metrics,omitempty"`
	// APIKey is the development key, or "" outside development mode.
	APIKey string `json:"api_key,omitempty"`
	// PID must come last in the file. The tutorial reads its line with awk, and a comma would become part of the number.
	PID int `json:"pid"`
	// encrypted is set if the edge and the portal require TLS.
	encrypted bool
	// hasPage is set if the edge serves a front end.
	hasPage bool
}

func run(ctx context.Context, app node.Application, f runFlags, roles node.Roles, out, errOut io.Writer) (err error) {
	logger, err := f.logs.logger(errOut)
	if err != nil {
		return err
	}
	if f.runner != runnerRoutine && f.runner != runnerProcess {
		return usagef("--runner: %q is not valid; use %s or %s", f.runner, runnerRoutine, runnerProcess)
	}
	if f.embedded && len(app.Concerns) == 0 {
		return usagef("the application has no Concern yet; declare one in a .proto file, and list it in Application.Concerns")
	}
	if f.embedded && f.telemetry.metrics == "" {
		f.telemetry.metrics = "127.0.0.1:0"
	}
	if err := f.telemetry.check(); err != nil {
		return err
	}
	if err := f.dropReadyFile(); err != nil {
		return err
	}
	edgeStore, err := f.storeConfig()
	if err != nil {
		return err
	}
	gossip, err := f.cluster.config()
	if err != nil {
		return err
	}
	load := f.file.load
	if f.embedded {
		load = f.file.loadExplicit
	}
	cfg, err := load(app)
	if err != nil {
		return err
	}
	if f.embedded || f.update {
		if err := checkConcerns(app, cfg, nil); err != nil {
			return err
		}
	} else if !f.roles.untilStdinEnds { // a child's parent has published or warned
		warnUnpublished(cfg, logger)
	}
	errWithoutTokens, err := f.checkExposed(node.Config{Application: app, Platform: cfg, Roles: roles, Portal: f.portal.config()})
	if err != nil {
		return err
	}
	if f.roles.parentServers {
		useEmbeddedServers(&cfg, os.Getenv(platformfile.EnvKafkaBootstrap), os.Getenv(platformfile.EnvPostgresDSN))
	} else if !f.embedded {
		f.developWithLocalRun(app, &cfg)
	}
	note := ""
	if f.embedded {
		if slices.ContainsFunc(f.file.set, func(set string) bool { return strings.HasPrefix(set, "kafka.") }) {
			return usagef("--embedded starts its own broker; do not set any key of the kafka section")
		}
		if os.Getenv(platformfile.EnvKafkaBootstrap) != "" {
			_, _ = terminal.Fprintf(errOut, "ignoring %s, because --embedded starts its own broker\n", platformfile.EnvKafkaBootstrap)
		}
		f.file.postgres = cmp.Or(f.file.postgres, os.Getenv(platformfile.EnvPostgresDSN))
		f.develop(&cfg, f.dataDir)
		servers, err := startEmbedded(ctx, app, f, logger, errOut)
		if err != nil {
			return interrupted(ctx, err)
		}
		defer func() {
			if err = errors.Join(err, servers.stop()); err != nil {
				err = embeddedError{err}
			}
		}()
		if f.dev.servers {
			_, _ = terminal.Fprintf(out, "%v\n", readyLine("", Addresses{Kafka: servers.bootstrap, Postgres: servers.dsn}))
			<-ctx.Done()
			return nil
		}
		useEmbeddedServers(&cfg, servers.bootstrap, servers.dsn)
		note = servers.serversPath
	}
	tokens, err := f.issuer(cfg)
	if err != nil {
		return err
	}
	if len(f.roles.names) == 0 || f.update { // otherwise the node checks the servers that its roles need
		if err := cfg.CheckServers(); err != nil {
			return err
		}
	}
	if f.dev.migrations != "" {
		app.Migrations = os.DirFS(f.dev.migrations)
	}
	if f.dev.page != "" && app.Frontend != nil {
		app.Frontend = devFrontend(f.dev.page, f.dataDir)
	}
	if f.embedded || f.update {
		err = prepare(ctx, app, cfg, logger, f.dev.migrations, out)
	}
	// Under "rkcy dev", the previous program runs until this one is prepared, unless it is in the way of a migration.
	if mustStop := errors.Is(err, pg.ErrChangesRows); f.dev.migrations != "" && (err == nil || mustStop) {
		lock, failed := takeOver(ctx, f.dataDir, out)
		if failed != nil {
			return interrupted(ctx, failed)
		}
		defer func() { _ = lock.Close() }()
		if mustStop {
			err = prepare(ctx, app, cfg, logger, f.dev.migrations, out)
		}
	}
	if err != nil {
		dataDiffers := errors.Is(err, pgmigrate.ErrDiverged) || errors.Is(err, pg.ErrMisread)
		if dataDiffers && f.embedded && datadir.OwnsDatabase(f.dataDir) {
			err = fmt.Errorf("%w\nTo reset the development data instead, stop this command and delete %s", err, f.dataDir)
		}
		return interrupted(ctx, err)
	}
	s := serveConfig{
		app: app, cfg: cfg, flags: f, out: out, serversPath: note, role: strings.Join(f.roles.names, ","),
		node: node.Config{
			Application: app, Platform: cfg, Roles: roles, Concerns: f.roles.concerns, Targets: f.roles.targets, Portal: f.portal.config(),
			DevTokens: tokens, Cluster: gossip, Store: edgeStore, SessionTimeout: f.session, Logger: logger,
			WarnUnauthenticated: f.waivers.unauthenticated, ErrWithoutTokens: errWithoutTokens, DevelopmentDir: f.developmentDir(),
			Zone: cmp.Or(f.zone, os.Getenv(envZone)),
		},
	}
	if f.runner == runnerProcess {
		return runChildren(ctx, s, errOut)
	}
	return serve(ctx, s)
}

// warnUnpublished logs the overrides that a process does not follow by itself. The name and the environment are
// published too, but they select the platform.
func warnUnpublished(cfg platformfile.Config, logger *slog.Logger) {
	for _, o := range cfg.PublishedOverrides() {
		if o.Key != "name" && o.Key != "environment" {
			logger.Warn(`all processes follow the published value of this key, `+
				`so the override has no effect unless "platform update" or "run --update" has published it`,
				"key", o.Key, "from", o.Origin)
		}
	}
}

// embeddedError marks an error of a command that runs its own broker.
type embeddedError struct{ error }

func (e embeddedError) Unwrap() error { return e.error }

// interrupted returns err, or an error with exitInterrupted if the startup failed because ctx was
// cancelled.
func interrupted(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return &edgecmd.ExitError{Code: exitInterrupted, Err: errors.New("interrupted during startup")}
	}
	return err
}

// exitInterrupted is the conventional exit code after SIGINT.
const exitInterrupted = 130

// prepare migrates the databases and publishes the platform. It publishes last, because a published
// Concern cannot be removed. It checks the update first, so that a change that is not allowed migrates nothing.
// If drafts is not empty, prepare drafts the missing migrations into that directory, and reports them to out.
func prepare(
	ctx context.Context, app node.Application, cfg platformfile.Config, logger *slog.Logger, drafts string, out io.Writer,
) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	log := node.Stream(cfg, app.Name, logger)
	update, err := rollout.PrepareUpdate(ctx, log, cfg)
	if err == nil {
		err = update.Check()
	}
	if err != nil {
		return fmt.Errorf("platform update: %w", err)
	}
	if err := eachTarget(app, cfg, logger, out, func(t targetSession) error {
		if drafts != "" {
			if err := t.draftMissing(ctx, app, drafts); err != nil {
				return err
			}
		}
		t.out = io.Discard
		if err := t.migrate(ctx, app); err != nil {
			return err
		}
		for _, warning := range t.warnings(ctx) {
			logger.Warn("the database does not fully suit the program", "target", t.name, "reason", warning)
		}
		return nil
	}); err != nil {
		return fmt.Errorf("migrate %w", err)
	}
	if len(update.Actions) == 0 { // planning again would only delay the start
		return nil
	}
	if err := publish(ctx, log, cfg); err != nil {
		return fmt.Errorf("platform update: %w", err)
	}
	return nil
}

// serveConfig holds everything that a process needs to run its roles.
type serveConfig struct {
	app   node.Application
	cfg   platformfile.Config
	flags runFlags
	node  node.Config
	out   io.Writer
	// serversPath is the path of an embedded run's serversFile, or "" without --embedded.
	serversPath string
	// role lists the values of --role, separated by commas. It is "" if the process runs all roles.
	role string
}

// Values of --runner.
const (
	runnerRoutine = "routine"
	runnerProcess = "process"
)

func serve(ctx context.Context, s serveConfig) error {
	t, err := s.flags.telemetry.start(ctx, &s)
	if err != nil {
		return err
	}
	defer func() { _ = t.Close(ctx) }()
	// Tune the garbage collector for the size of the instance cache, except with an embedded
	// broker: it keeps an unbounded amount of data in the same heap, so the cache size does not
	// predict the heap size.
	keep := int64(0)
	if s.node.Roles.Processor && !s.flags.embedded {
		keep = quantity.Size(s.node.Platform.GetProcessor().GetCacheBytes())
	}
	heap.Tune(keep)
	n, err := node.New(s.node)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() {
		done <- n.Run(ctx)
		stop() // a node that has failed must not be waited for, or announced
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return <-done
	case <-n.Ready():
	}
	if s.flags.embedded {
		awaitIndexes(ctx, n, s.node.Logger)
	}
	if ctx.Err() != nil {
		return <-done
	}
	t.SetReady(func() bool { return ctx.Err() == nil && n.Serving() })
	if err := s.announce(Addresses{
		HTTP: n.HTTPAddr(), GRPC: n.GRPCAddr(), Portal: n.PortalAddr(), PortalGRPC: n.PortalGRPCAddr(), Metrics: t.Addr(),
	}); err != nil {
		stop()
		return errors.Join(err, <-done)
	}
	return <-done
}

// maxIndexWait limits awaitIndexes, because a large table or a forgotten older processor can delay a build for any time.
const maxIndexWait = 30 * time.Second

// awaitIndexes delays the "ready" line of an embedded run. A developer who has added an index uses it as soon as that
// line appears, and even the index of an empty table takes seconds to build.
func awaitIndexes(ctx context.Context, n *node.Node, logger *slog.Logger) {
	limited, cancel := context.WithTimeout(ctx, maxIndexWait)
	defer cancel()
	if err := n.AwaitIndexes(limited); err != nil && ctx.Err() == nil {
		logger.Warn(`requests that need a new index fail until it is built; "status" shows its progress`, "reason", err)
	}
}

// announce completes the startup. It writes the addresses to the ready file and to an embedded run's serversFile, if
// those paths are set, and prints them in the "ready" line.
func (s *serveConfig) announce(at Addresses) error {
	at.Kafka, at.PID, at.encrypted = s.cfg.GetKafka().GetBootstrap(), os.Getpid(), s.cfg.Encrypts()
	if tokens := s.node.DevTokens; tokens != nil {
		at.APIKey, at.hasPage = tokens.Key(), s.app.Frontend != nil
	}
	if r := s.node.Roles; r.Processor || r.Storage || r.Portal {
		at.Postgres = s.cfg.Primary().GetDsn()
	}
	for _, file := range []string{s.serversPath, s.flags.readyFile} {
		if file == "" {
			continue
		}
		if err := writeReady(file, at); err != nil {
			return err
		}
	}
	_, err := terminal.Fprintf(s.out, "%v\n", readyLine(s.role, at))
	return err
}

// readyLine formats the line that a process prints once it has started: the word "ready", followed by its
// role and addresses as name=value fields. The database password is redacted.
func readyLine(role string, at Addresses) string {
	line := "ready"
	for _, part := range [][2]string{
		{"role", role}, {"http", at.HTTP}, {"grpc", at.GRPC}, {"kafka", at.Kafka}, {"postgres", pgclient.Redact(at.Postgres)},
		{"metrics", at.Metrics}, {"portal", at.link(at.Portal)}, {"page", at.pageLink()},
	} {
		if part[1] != "" {
			line += " " + part[0] + "=" + part[1]
		}
	}
	if strings.Contains(role, rolePortal) {
		line += " portal_grpc=" + at.PortalGRPC
	}
	return line
}

// writeReady writes a ready file atomically, so that readers never see part of it. Only the owner
// can read the file, because it contains the database password and the development key.
func writeReady(file string, at Addresses) error {
	raw, err := json.MarshalIndent(at, "", "  ") //nolint:gosec // the file is for those who need the key
	if err != nil {
		return err
	}
	tmp, err := os.CreateTemp(filepath.Dir(file), ".ready-*")
	if err != nil {
		return fmt.Errorf("ready file: %w", err)
	}
	_, err = io.Copy(tmp, strings.NewReader(string(raw)+"\n"))
	if err = errors.Join(err, tmp.Close()); err == nil {
		err = os.Rename(tmp.Name(), file)
	}
	if err != nil {
		return fmt.Errorf("ready file: %w", errors.Join(err, os.Remove(tmp.Name())))
	}
	return nil
}
