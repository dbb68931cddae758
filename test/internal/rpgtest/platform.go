package rpgtest

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// panickingCharacter implements the game's rules, but panics on an amount of 13.
type panickingCharacter struct{ logic.Character }

func (c panickingCharacter) Fund(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	to.Currency.Gold += 1_000_000 // changes made before a panic must be discarded
	if in.GetCurrency().GetGold() == 13 {
		panic("thirteen")
	}
	to.Currency.Gold -= 1_000_000
	return c.Character.Fund(ctx, to, in)
}

func (c panickingCharacter) CreditFunds(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	if in.GetCurrency().GetGold() == 13 {
		var nothing *rpgv1.Character
		nothing.Active = true
	}
	return c.Character.CreditFunds(ctx, to, in)
}

// Application returns the rpg, with handlers that panic at an amount of 13, and with the saga PayInSteps.
func Application() node.Application {
	return node.Application{
		Name: "game",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(panickingCharacter{}),
		},
		Services:  edge.Services(),
		Functions: []txn.Function{payOnce, PayInSteps},
	}
}

// Platform is a published platform of the rpg, with its topics and tables, but no running nodes.
type Platform struct {
	Config platformfile.Config
	Kafka  kafka.Config
}

// Admin returns an admin service for the published configuration p.
func (w *Platform) Admin(p *rkcyv1.PlatformConfig) *admin.Service {
	return admin.New(admin.Config{Log: w.Kafka, Router: topology.NewRouter(p), Author: func(context.Context) string { return "test" }})
}

// NewPlatform publishes Application with two partitions per Concern.
func NewPlatform(t *testing.T, options ...nodetest.FileOption) *Platform {
	t.Helper()
	return NewPlatformOn(t, kafkatest.Config(t), options...)
}

// NewPlatformOn is like NewPlatform, but uses the given broker.
func NewPlatformOn(t *testing.T, log kafka.Config, options ...nodetest.FileOption) *Platform {
	t.Helper()
	file := nodetest.NewFile(t, log, db.Migrations(), nodetest.Partitioned("player", 2), nodetest.Partitioned("character", 2))
	file.Edge.AdminApi = new(true)
	for _, option := range options {
		option(file)
	}
	w := &Platform{Kafka: log, Config: Application().Complete(file)}
	nodetest.Publish(t, log, w.Config)
	return w
}

// Start runs a node until stop is called or the test ends, and then checks that it drained.
func (w *Platform) Start(t *testing.T, roles node.Roles) (n *node.Node, stop func()) {
	t.Helper()
	return w.StartApplication(t, Application(), roles)
}

// StartApplication is like Start, but the node runs app.
func (w *Platform) StartApplication(t *testing.T, app node.Application, roles node.Roles) (n *node.Node, stop func()) {
	t.Helper()
	return nodetest.StartNode(t, node.Config{Application: app, Platform: w.Config, Roles: roles})
}

// Client returns a client of the node's edge.
func Client(t *testing.T, n *node.Node, opts ...grpc.DialOption) rpgv1.RpgServiceClient {
	t.Helper()
	return rpgv1.NewRpgServiceClient(nodetest.DialEdge(t, n, opts...))
}

// ReadClient returns a client of the node's read service.
func ReadClient(t *testing.T, n *node.Node) edgev1.ReadServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return edgev1.NewReadServiceClient(conn)
}
