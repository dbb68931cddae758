package rpgtest

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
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
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// SagaPlatform is a published platform of the rpg with further sagas, a schedule and a clock that tests can advance.
type SagaPlatform struct {
	T      testing.TB
	Config platformfile.Config
	Kafka  kafka.Config
	// Published is the configuration that Config was published as.
	Published *rkcyv1.PlatformConfig
	// Client submits transactions that the game's edge does not offer.
	Client *txnsubmit.Client
	// While Closed is true, CreditFunds fails, and each failure advances the clock by 10 s to skip
	// the backoff between compensation attempts. While Broken is true, CreditFunds and Fund panic.
	Closed, Broken atomic.Bool
	// While Changed is true, the subscription saga makes other calls than it has recorded.
	Changed atomic.Bool
	// Ahead is the offset of all nodes' clocks, in nanoseconds.
	Ahead atomic.Int64
}

// failingCharacter wraps the character logic to inject failures into CreditFunds.
type failingCharacter struct {
	logic.Character
	platform *SagaPlatform
}

func (g failingCharacter) CreditFunds(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	if g.platform.Broken.Load() {
		panic("out of order")
	}
	if g.platform.Closed.Load() {
		g.platform.Ahead.Add(int64(10 * time.Second))
		return nil, txn.Errorf(errcode.FailedPrecondition, "the gate is closed")
	}
	return g.Character.CreditFunds(ctx, to, in)
}

func (g failingCharacter) Fund(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	if g.platform.Broken.Load() {
		panic("out of order")
	}
	return g.Character.Fund(ctx, to, in)
}

// NewSagaPlatform publishes the platform, but starts no node.
func NewSagaPlatform(t testing.TB, options ...nodetest.FileOption) *SagaPlatform {
	t.Helper()
	w := &SagaPlatform{T: t, Kafka: kafkatest.Config(t)}
	gold, err := structpb.NewStruct(map[string]any{"id": "c1", "currency": map[string]any{"gold": 1}})
	if err != nil {
		t.Fatal(err)
	}
	file := nodetest.NewFile(t, w.Kafka, db.Migrations(), nodetest.Partitioned("player", 2), nodetest.Partitioned("character", 3))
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
	w.Config = w.Application(nil).Complete(file)
	w.Published = nodetest.Publish(t, w.Kafka, w.Config).GetConfig()
	producer, err := kafka.NewProducer(w.Kafka)
	if err == nil {
		t.Cleanup(func() { producer.Close() })
		w.Client, err = txnsubmit.New(txnsubmit.Config{Router: topology.NewRouter(w.Published), Sender: txntest.Delayer{Next: producer}})
	}
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// Application returns the rpg application. If runner is not nil, the edge's txn.Runner is stored in
// *runner when the edge starts.
func (w *SagaPlatform) Application(runner *txn.Runner) node.Application {
	return node.Application{
		Name: "game",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(failingCharacter{platform: w}),
		},
		Functions: []txn.Function{charge, Gift, w.Subscription()},
		Services: append(rpgedge.Services(), node.Service{Register: func(_ grpc.ServiceRegistrar, r txn.Runner) {
			if runner != nil {
				*runner = r
			}
		}}),
	}
}

// Start runs a node that serves the given Concerns, or all of them.
func (w *SagaPlatform) Start(roles node.Roles, concerns ...string) *Node {
	w.T.Helper()
	return w.StartConfig(node.Config{Roles: roles, Concerns: concerns})
}

// StartConfig is like Start, for a node with further settings.
func (w *SagaPlatform) StartConfig(cfg node.Config) *Node {
	w.T.Helper()
	p := &Node{}
	cfg.Application, cfg.Platform = w.Application(&p.Runner), w.Config
	cfg.Now = func() time.Time { return time.Now().Add(time.Duration(w.Ahead.Load())) }
	n, stop := nodetest.StartNode(w.T, cfg)
	p.Node, p.Stop = n, stop
	if !cfg.Roles.Edge {
		return p
	}
	conn := nodetest.DialEdge(w.T, n)
	p.RpgServiceClient, p.Txns = rpgv1.NewRpgServiceClient(conn), adminv1.NewTransactionServiceClient(conn)
	p.HTTP, p.GRPC = "http://"+n.HTTPAddr(), n.GRPCAddr()
	return p
}

// CreateCharacters creates c1 and c2, with 100 gold each.
func (w *SagaPlatform) CreateCharacters(p *Node) {
	w.T.Helper()
	CreateCharacters(w.T, p, 100, "c1", "c2")
}

// WantGold checks the gold of c1 and c2.
func (w *SagaPlatform) WantGold(p *Node, want ...int64) {
	w.T.Helper()
	for i, id := range []string{"c1", "c2"} {
		got, err := p.ReadCharacter(w.T.Context(), &rpgv1.ReadCharacterRequest{Id: id})
		if err != nil {
			w.T.Fatal(err)
		}
		if got.GetCurrency().GetGold() != want[i] {
			w.T.Errorf("%s has %d gold, not %d", id, got.GetCurrency().GetGold(), want[i])
		}
	}
}

// AddSource creates and fills a topic, and publishes a source for it.
func (w *SagaPlatform) AddSource(admin *kafka.Admin, fill func(topic string)) string {
	w.T.Helper()
	topic := kafkatest.Name(w.T, "wages")
	w.Config.Sources = []*platformv1.Source{
		{Name: new("wages"), Topic: &topic, Method: new("rpg.v1.RpgService/FundCharacter"), From: new("latest")},
	}
	if _, err := rollout.PrepareUpdate(w.T.Context(), w.Kafka, w.Config); err == nil ||
		!strings.Contains(err.Error(), "topic "+topic+" of source wages does not exist") {
		w.T.Errorf("without the topic: %v", err)
	}
	_, err := admin.EnsureTopics(w.T.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 1, Replication: 1}})
	if err != nil {
		w.T.Fatal(err)
	}
	fill(topic)
	nodetest.Publish(w.T, w.Kafka, w.Config)
	return topic
}

// SubmitDelayed submits a trade of 2 gold that starts at the given time.
func SubmitDelayed(t *testing.T, w *SagaPlatform, at time.Time) txn.ID {
	t.Helper()
	ctx, cancel := context.WithDeadline(t.Context(), at.Add(5*time.Minute))
	defer cancel()
	id, err := w.Client.Submit(txntest.StartingAt(ctx, at), Transfer("c1", "c2", 2).Step)
	if err != nil {
		t.Fatal(err)
	}
	return id
}
