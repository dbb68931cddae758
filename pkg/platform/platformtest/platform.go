package platformtest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/configset"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// target is the name of the storage target.
const target = "main"

// Platform is a platform that runs until the test ends. It implements txn.Runner. Run, Inject and
// the methods that start and stop faults are safe for concurrent use. The other methods may fail
// the test, and must be called from its goroutine.
type Platform struct {
	// Processors holds the processors requested by Config.Processors or added by StartProcessor.
	Processors []*Processor

	t           testing.TB
	cfg         Config
	application node.Application // wrapped for fault injection
	platform    platformfile.Config
	stream      kafka.Config
	router      *topology.Router
	admin       *admin.Service
	links       *devbroker.Links
	tokens      *devtoken.Issuer
	dir         string // service.Host.DevelopmentDir
	faults      faults
	unavailable atomic.Bool
	memory      *memstore.Memory // nil if Config.DSN is set
	db          node.Target      // used by Stored
	edge        *member
	runner      txn.Runner
	clients     *edgetest.Clients
	conn        *grpc.ClientConn
	logger      *slog.Logger
	others      *kafka.Producer // used by Send; created on first use
	started     int             // number of processors started
	edges       int             // number of edges added by StartEdge
}

var _ txn.Runner = (*Platform)(nil)

func processorName(n int) string { return fmt.Sprintf("processor-%d", n) }

// Start starts a platform and waits until it is ready.
func Start(t testing.TB, cfg Config) *Platform {
	t.Helper()
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		t.Fatalf("platform: %v", err)
	}
	level := slog.LevelWarn
	if testing.Verbose() {
		level = slog.LevelInfo
	}
	p := &Platform{
		t: t, cfg: cfg, dir: t.TempDir(), links: devbroker.NewLinks(), tokens: devtoken.New(), faults: faults{known: map[int]injected{}},
		logger: slog.New(slog.NewTextHandler(output{t}, &slog.HandlerOptions{Level: level})),
	}
	if !cfg.RequireCredentials {
		p.tokens.Mode = devtoken.Open
	}
	p.application = p.faults.within(node.Application(cfg.Application))
	if cfg.DSN == "" {
		p.memory = memstore.NewMemory(node.Application(cfg.Application).Mappings()...)
		if cfg.Clock != nil {
			p.memory.Now = cfg.Clock.Now
		}
	}
	broker, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{Links: p.links})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(broker.Close)
	p.stream = kafka.Config{Bootstrap: broker.Bootstrap(), ClientID: "test", Logger: p.logger}
	ctx, cancel := context.WithTimeout(t.Context(), cfg.Timeout)
	defer cancel()
	if err := p.publish(ctx, broker.Bootstrap()); err != nil {
		t.Fatal(err)
	}
	p.db, err = p.openTarget(p.platform.GetStorage().GetTargets()[0])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.db.Close)
	p.admin = admin.New(admin.Config{Log: p.stream, Router: p.router, Types: p.application.Types(), Primary: target, Calls: p.db})
	p.run()
	return p
}

// publish creates the topics and tables, and publishes the platform file.
func (p *Platform) publish(ctx context.Context, bootstrap string) error {
	dsn := p.cfg.DSN
	if dsn == "" {
		dsn = "postgres://in.memory/nothing" // never dialed
	}
	cfg := platformfile.Config{File: &platformv1.File{
		Name: new("test"), Environment: new("test"), ActiveProcessors: new(strconv.Itoa(p.cfg.ActiveProcessors)),
		WithoutPartitionKey: []string{platformfile.AllConcerns}, // a test uses several processors in order to cross them

		Kafka: &platformv1.Kafka{Bootstrap: new(bootstrap)},
		Storage: &platformv1.Storage{
			Targets:     []*platformv1.Target{{Name: new(target), Dsn: &dsn}},
			FlowControl: new(false), // on a busy machine, it would refuse the writes that set up a test's data
		},
		Edge: &platformv1.Edge{
			Http: new("127.0.0.1:0"), Grpc: new("127.0.0.1:0"), AdminApi: new(true),
			Callers: []*platformv1.CallerLimit{ // a test must not fail because it is fast
				{Caller: new("user:*"), Share: new(int32(100)), BudgetMs: new(int32(0))},
				{Caller: new("anonymous:*"), Share: new(int32(100)), BudgetMs: new(int32(0))},
			},
		},
	}}
	if p.cfg.CacheBytes > 0 {
		cfg.Processor = &platformv1.Processor{CacheBytes: new(fmt.Sprint(p.cfg.CacheBytes>>10, "KiB"))}
	}
	for _, c := range p.cfg.Application.Concerns {
		cfg.Concerns = append(cfg.Concerns, &platformv1.Concern{
			Name: &c.Name, Partitions: new(int32(p.cfg.Partitions)), Preload: new(!p.cfg.DisablePreload),
		})
	}
	if file := p.cfg.Application.PlatformFile; file != nil {
		own, err := platformfile.Parse(file, "platform file")
		if err != nil {
			return err
		}
		cfg.Schedules, cfg.Sources, cfg.IdempotencyWindow = own.GetSchedules(), own.GetSources(), own.IdempotencyWindow
		cfg.Edge.LeasedReads = new(own.GetEdge().GetLeasedReads())
	}
	if err := p.makeSources(ctx, cfg.GetSources()); err != nil {
		return err
	}
	p.platform = p.application.Complete(cfg)
	if p.cfg.DSN != "" {
		if _, err := pgmigrate.Up(ctx, p.cfg.DSN, p.cfg.Application.Migrations, nil); err != nil {
			return fmt.Errorf("tables: %w", err)
		}
	}
	update, err := rollout.PrepareUpdate(ctx, p.stream, p.platform)
	if err != nil {
		return fmt.Errorf("platform file: %w", err)
	}
	if p.cfg.Clock != nil {
		update.Time = p.cfg.Clock.Now()
	}
	version, err := update.Apply(ctx, "test")
	if err != nil {
		return fmt.Errorf("topics: %w", err)
	}
	p.router = topology.NewRouter(version.GetConfig())
	for _, d := range p.cfg.Application.ConfigConcerns {
		if set := p.cfg.Configs[d.Name]; set != nil {
			if err := p.configure(ctx, configset.Definition(d), set); err != nil {
				return err
			}
		}
	}
	return nil
}

// makeSources creates the source topics, which other systems own in production.
func (p *Platform) makeSources(ctx context.Context, sources []*platformv1.Source) error {
	var specs []kafka.TopicSpec
	for _, s := range sources {
		specs = append(specs, kafka.TopicSpec{Name: s.GetTopic(), Partitions: p.cfg.Partitions, Replication: 1})
	}
	admin, err := kafka.NewAdmin(p.stream)
	if err != nil {
		return err
	}
	defer admin.Close()
	_, err = admin.EnsureTopics(ctx, specs)
	return err
}

// Send writes a record to a source's topic, as an external producer would.
func (p *Platform) Send(topic, key string, value []byte) {
	p.t.Helper()
	if p.others == nil {
		var err error
		p.others, err = kafka.NewProducer(p.stream)
		if err != nil {
			p.t.Fatal(err)
		}
		p.t.Cleanup(p.others.Close)
	}
	ctx, cancel := context.WithTimeout(p.t.Context(), p.cfg.Timeout)
	defer cancel()
	partition := logrecord.PartitionFor([]byte(key), int32(p.cfg.Partitions))
	if err := p.others.Send(ctx, topic, partition, []byte(key), value); err != nil {
		p.t.Fatal(err)
	}
}

func (p *Platform) configure(ctx context.Context, d configset.Definition, set []proto.Message) error {
	r, err := configset.PrepareReplace(ctx, p.stream, p.platform.Names(), d, set)
	if err == nil {
		_, err = r.Apply(ctx, "test")
	}
	if err != nil {
		return fmt.Errorf("config Concern %s: %w", d.Name, err)
	}
	return nil
}

// Configure replaces the instances of a config Concern. Processors apply the change asynchronously.
func (p *Platform) Configure(name string, instances ...proto.Message) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), p.cfg.Timeout)
	defer cancel()
	for _, d := range p.cfg.Application.ConfigConcerns {
		if d.Name == name {
			if err := p.configure(ctx, configset.Definition(d), instances); err != nil {
				p.t.Fatal(err)
			}
			return
		}
	}
	p.t.Fatalf("the application has no config Concern %q", name)
}

func (p *Platform) openTarget(t *platformv1.Target) (node.Target, error) {
	if p.memory != nil {
		return outage{memory{p.memory}, &p.unavailable}, nil
	}
	mappings := node.Application(p.cfg.Application).Mappings()
	db, err := pg.Open(pg.Config{DSN: t.GetDsn(), Mappings: mappings, LoadTimeout: p.cfg.Timeout, Logger: p.logger})
	if err != nil {
		return nil, err
	}
	return outage{db, &p.unavailable}, nil
}

// run starts the nodes.
func (p *Platform) run() {
	p.t.Helper()
	app := p.edgeApplication(&p.runner)
	p.startProcessors()
	// Start the edge last, so that the test's cleanup stops it first.
	p.edge = p.start(firstEdge, node.Roles{Edge: true, Storage: true, Processor: p.cfg.Processors == 0}, app)
	for _, x := range p.Processors {
		x.m.await()
	}
	p.awaitOwners()
	p.edge.await()
	var err error
	p.conn, err = grpc.NewClient(p.edge.node.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() {
		if err := p.conn.Close(); err != nil {
			p.t.Error(err)
		}
	})
	p.clients = edgetest.Connect(p.t, p.edge.node.HTTPAddr(), p.edge.node.GRPCAddr())
}

// Run implements txn.Runner, using the edge's runner.
func (p *Platform) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	return p.runner.Run(ctx, step)
}

// RunFor lets txn.Submit use the platform as its runner. It returns a nil result if the transaction is still running
// after wait.
func (p *Platform) RunFor(ctx context.Context, step txn.Step, wait time.Duration) (*txn.Result, txn.ID, error) {
	return p.runner.(dispatch.Runner).RunFor(ctx, step, wait)
}

// Read implements postgres.Reader, using the edge's database.
func (p *Platform) Read(ctx context.Context, consistency storage.Consistency, fn func(postgres.Tx) error, concerns ...string) error {
	return postgres.ReaderOf(p.runner).Read(ctx, consistency, fn, concerns...)
}

// Conn returns a gRPC connection to the edge, for use with generated stubs.
func (p *Platform) Conn() *grpc.ClientConn { return p.conn }

// Clients returns connections to the edge for every protocol. The test can disconnect them.
func (p *Platform) Clients() *edgetest.Clients { return p.clients }

// Token returns a token that all edges of the platform accept, for use with Clients.As or as a bearer token. It
// identifies the name, tenant and role of who; without a role, that is an end user. It expires at who.Expires, by
// the real clock, or else after a day.
func (p *Platform) Token(who auth.Principal) string {
	p.t.Helper()
	token, err := p.tokens.Token(who)
	if err != nil {
		p.t.Fatal(err)
	}
	return token
}

// HTTP returns the edge's base URL, http://host:port.
func (p *Platform) HTTP() string { return "http://" + p.edge.node.HTTPAddr() }

// output writes to the test log.
type output struct{ t testing.TB }

func (o output) Write(line []byte) (int, error) {
	// t.Log panics if a goroutine logs after the test has ended.
	defer func() { _ = recover() }()
	o.t.Log(strings.TrimSuffix(string(line), "\n"))
	return len(line), nil
}

// await calls the done callback repeatedly until it returns an empty string. A non-empty string says why the test
// must keep waiting. await fails the test if the callback returns an error, or if Config.Timeout passes. The
// "what" argument names the wait in the failure message.
func (p *Platform) await(what string, done func(ctx context.Context) (why string, err error)) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), p.cfg.Timeout)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	last := ""
	for {
		why, err := done(ctx)
		switch {
		case err != nil && ctx.Err() == nil:
			p.t.Fatalf("%s: %v", what, err)
		case err == nil && why == "":
			return
		case err == nil:
			last = why
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			p.t.Fatalf("%s: still waiting after %v: %s", what, p.cfg.Timeout, errors.Join(errors.New(last), err))
		}
	}
}
