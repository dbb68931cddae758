package features

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/examples/rpg/store"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/dev/audit"
	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }

// world is the platform that a test runs against: its published configuration, topics, tables and
// nodes.
type world struct {
	t      testing.TB
	cfg    platformfile.Config
	stream kafka.Config
	// published is the configuration that cfg was published as.
	published *rkcyv1.PlatformConfig
	// client submits transactions that the game's edge does not offer.
	client *txnclient.Client
	// While closed is true, CreditFunds fails, and each failure advances the clock by 10 s to skip
	// the backoff between compensation attempts. While broken is true, CreditFunds and Fund panic.
	closed, broken atomic.Bool
	// While changed is true, the subscription saga makes other calls than it has recorded.
	changed atomic.Bool
	// ahead is the offset of all nodes' clocks, in nanoseconds.
	ahead atomic.Int64
}

// gate wraps the character logic to inject failures into CreditFunds.
type gate struct {
	logic.Character
	world *world
}

func (g gate) CreditFunds(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	if g.world.broken.Load() {
		panic("out of order")
	}
	if g.world.closed.Load() {
		g.world.ahead.Add(int64(10 * time.Second))
		return nil, txn.Errorf(errcode.FailedPrecondition, "the gate is closed")
	}
	return g.Character.CreditFunds(ctx, to, in)
}

func (g gate) Fund(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	if g.world.broken.Load() {
		panic("out of order")
	}
	return g.Character.Fund(ctx, to, in)
}

func newWorld(t testing.TB) *world {
	t.Helper()
	w := &world{t: t, stream: kafkatest.Config(t)}
	gold, err := structpb.NewStruct(map[string]any{"id": "c1", "currency": map[string]any{"gold": 1}})
	if err != nil {
		t.Fatal(err)
	}
	w.cfg = w.application(nil).Complete(platformfile.Config{File: &platformv1.File{
		Name: new(kafkatest.Name("features")), Environment: new("test"), ActiveProcessors: new("all"),
		Kafka:    &platformv1.Kafka{Bootstrap: new(w.stream.Bootstrap)},
		Concerns: []*platformv1.Concern{{Name: new("player"), Partitions: new(int32(2))}, {Name: new("character"), Partitions: new(int32(3))}},
		Storage:  &platformv1.Storage{Targets: []*platformv1.Target{{Name: new("main"), Dsn: new(devpostgres.Test(t).NewDatabase(t))}}},
		Edge:     &platformv1.Edge{Http: new("127.0.0.1:0"), Grpc: new("127.0.0.1:0"), AdminApi: new(true)},
		// The schedule runs only when a test triggers it, and pays c1 one gold.
		Schedules: []*platformv1.Schedule{{Name: new("salary"), Cron: new(audit.DistantCron()), Method: new("rpg.v1.RpgService/FundCharacter"), Request: gold}},
	}})
	update, err := rollout.PrepareUpdate(t.Context(), w.stream, w.cfg)
	var published *rkcyv1.PlatformVersion
	if err == nil {
		published, err = update.Apply(t.Context(), "test")
	}
	if err == nil {
		_, err = pg.Migrate(t.Context(), w.cfg.GetStorage().GetTargets()[0].GetDsn(), db.Migrations(), nil)
	}
	var producer *kafka.Producer
	if err == nil {
		producer, err = kafka.NewProducer(w.stream)
	}
	if err == nil {
		t.Cleanup(func() { producer.Close() })
		w.published = published.GetConfig()
		w.client, err = txnclient.New(txnclient.Config{Router: topology.NewRouter(w.published), Sender: producer})
	}
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// application returns the rpg application. If runner is not nil, the edge's txn.Runner is stored in
// *runner when the edge starts.
func (w *world) application(runner *txn.Runner) node.Application {
	return node.Application{
		Name: "game",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(gate{world: w}).WithMapping(store.CharacterMapping()),
		},
		Functions: []txn.Function{charge, gift, w.subscription()},
		Services: append(rpgedge.Services(), node.Service{Register: func(_ grpc.ServiceRegistrar, r txn.Runner) {
			if runner != nil {
				*runner = r
			}
		}}),
	}
}

// peer is a running node and its clients.
type peer struct {
	rpgv1.RpgServiceClient
	txns   adminv1.TransactionServiceClient
	runner txn.Runner
	http   string
	grpc   string
	stop   func()
	node   *node.Node
}

func (w *world) start(roles node.Roles, concerns ...string) *peer {
	w.t.Helper()
	return w.startConfig(node.Config{Roles: roles, Concerns: concerns})
}

func (w *world) startConfig(cfg node.Config) *peer {
	w.t.Helper()
	p := &peer{}
	cfg.Application, cfg.Platform = w.application(&p.runner), w.cfg
	cfg.Now = func() time.Time { return time.Now().Add(time.Duration(w.ahead.Load())) }
	cfg.Logger = slog.New(slog.NewTextHandler(w.t.Output(), nil))
	n, err := node.New(cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	p.node = n
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	stopped := false
	p.stop = func() {
		cancel()
		if !stopped {
			stopped = true
			if err := <-done; err != nil {
				w.t.Errorf("run: %v", err)
			}
		}
	}
	w.t.Cleanup(p.stop)
	select {
	case <-n.Ready():
	case err := <-done:
		stopped = true
		w.t.Fatalf("ended before it was ready: %v", err)
	case <-time.After(time.Minute):
		w.t.Fatal("not ready")
	}
	if !cfg.Roles.Edge {
		return p
	}
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = conn.Close() })
	p.RpgServiceClient, p.txns = rpgv1.NewRpgServiceClient(conn), adminv1.NewTransactionServiceClient(conn)
	p.http, p.grpc = "http://"+n.HTTPAddr(), n.GRPCAddr()
	return p
}

// cast creates two characters with 100 gold each.
func (w *world) cast(p *peer) {
	w.t.Helper()
	if _, err := audit.Call(w.t.Context(), p.CreatePlayer, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}}); err != nil {
		w.t.Fatal(err)
	}
	for _, id := range []string{"c1", "c2"} {
		if _, err := audit.Call(w.t.Context(), p.CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: id, PlayerId: "p", Fullname: id, Currency: &rpgv1.Currency{Gold: 100},
		}}); err != nil {
			w.t.Fatal(err)
		}
	}
}

func (w *world) wantGold(p *peer, want ...int64) {
	w.t.Helper()
	for i, id := range []string{"c1", "c2"} {
		got, err := p.ReadCharacter(w.t.Context(), &rpgv1.ReadCharacterRequest{Id: id})
		if err != nil {
			w.t.Fatal(err)
		}
		if got.GetCurrency().GetGold() != want[i] {
			w.t.Errorf("%s has %d gold, not %d", id, got.GetCurrency().GetGold(), want[i])
		}
	}
}

// keyed returns a request context with an idempotency key.
func keyed(ctx context.Context, key string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "idempotency-key", key)
}

func fund(gold int64) *rpgv1.FundCharacterRequest {
	return &rpgv1.FundCharacterRequest{Id: "c1", Currency: &rpgv1.Currency{Gold: gold}}
}

func wantCode(t *testing.T, err error, want codes.Code) {
	t.Helper()
	if status.Code(err) != want {
		t.Errorf("%v, want %v", err, want)
	}
}

// ask sends an HTTP request, and returns the status code and the decoded body.
func (p *peer) ask(t *testing.T, method, path string) (int, map[string]any) {
	t.Helper()
	var body io.Reader
	if method == http.MethodPost {
		body = strings.NewReader("{}")
	}
	r, err := http.NewRequestWithContext(t.Context(), method, p.http+path, body)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	out := map[string]any{}
	if err := json.NewDecoder(resp.Body).Decode(&out); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return resp.StatusCode, out
}
