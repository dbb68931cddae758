package inprocess

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// scene is the platform that a test runs against: its published configuration, topics, tables and
// nodes.
type scene struct {
	t      testing.TB
	cfg    platformfile.Config
	stream kafka.Config
	// published is the configuration that cfg was published as.
	published *rkcyv1.PlatformConfig
	// client submits transactions that the game's edge does not offer.
	client *txnsubmit.Client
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
	world *scene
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

func newScene(t testing.TB, options ...fileOption) *scene {
	t.Helper()
	w := &scene{t: t, stream: kafkatest.Config(t)}
	gold, err := structpb.NewStruct(map[string]any{"id": "c1", "currency": map[string]any{"gold": 1}})
	if err != nil {
		t.Fatal(err)
	}
	file := newFile(t, w.stream, db.Migrations(), partitioned("player", 2), partitioned("character", 3))
	file.Edge.AdminApi = new(true)
	for _, option := range options {
		option(file)
	}
	// The schedule runs only when a test triggers it, and pays c1 one gold.
	file.Schedules = []*platformv1.Schedule{
		{
			Name: new("salary"), Cron: new(audit.DistantCron()), Missed: new("once"),
			Method: new("rpg.v1.RpgService/FundCharacter"), Request: gold,
		},
	}
	w.cfg = w.application(nil).Complete(file)
	w.published = publish(t, w.stream, w.cfg).GetConfig()
	producer, err := kafka.NewProducer(w.stream)
	if err == nil {
		t.Cleanup(func() { producer.Close() })
		w.client, err = txnsubmit.New(txnsubmit.Config{Router: topology.NewRouter(w.published), Sender: txntest.Delayer{Next: producer}})
	}
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// application returns the rpg application. If runner is not nil, the edge's txn.Runner is stored in
// *runner when the edge starts.
func (w *scene) application(runner *txn.Runner) node.Application {
	return node.Application{
		Name: "game",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(gate{world: w}),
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

func (w *scene) start(roles node.Roles, concerns ...string) *peer {
	w.t.Helper()
	return w.startConfig(node.Config{Roles: roles, Concerns: concerns})
}

func (w *scene) startConfig(cfg node.Config) *peer {
	w.t.Helper()
	p := &peer{}
	cfg.Application, cfg.Platform = w.application(&p.runner), w.cfg
	cfg.Now = func() time.Time { return time.Now().Add(time.Duration(w.ahead.Load())) }
	n, stop := startNode(w.t, cfg)
	p.node, p.stop = n, stop
	if !cfg.Roles.Edge {
		return p
	}
	conn := dialEdge(w.t, n)
	p.RpgServiceClient, p.txns = rpgv1.NewRpgServiceClient(conn), adminv1.NewTransactionServiceClient(conn)
	p.http, p.grpc = "http://"+n.HTTPAddr(), n.GRPCAddr()
	return p
}

// cast creates two characters with 100 gold each.
func (w *scene) cast(p *peer) {
	w.t.Helper()
	if _, err := p.CreatePlayer(w.t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}}); err != nil {
		w.t.Fatal(err)
	}
	for _, id := range []string{"c1", "c2"} {
		if _, err := p.CreateCharacter(w.t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: id, PlayerId: "p", Fullname: id, Currency: &rpgv1.Currency{Gold: 100},
		}}); err != nil {
			w.t.Fatal(err)
		}
	}
}

func (w *scene) wantGold(p *peer, want ...int64) {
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
