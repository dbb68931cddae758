package inprocess

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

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
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// clumsy implements the game's rules, but panics on an amount of 13.
type clumsy struct{ logic.Character }

func (c clumsy) Fund(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	to.Currency.Gold += 1_000_000 // changes made before a panic must be discarded
	if in.GetCurrency().GetGold() == 13 {
		panic("thirteen")
	}
	to.Currency.Gold -= 1_000_000
	return c.Character.Fund(ctx, to, in)
}

func (c clumsy) CreditFunds(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	if in.GetCurrency().GetGold() == 13 {
		var nothing *rpgv1.Character
		nothing.Active = true
	}
	return c.Character.CreditFunds(ctx, to, in)
}

func application() node.Application {
	return node.Application{
		Name: "game",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(clumsy{}),
		},
		Services:  edge.Services(),
		Functions: []txn.Function{payOnce, payInSteps},
	}
}

// world is the test fixture: a published platform with its topics and tables, but no running nodes.
type world struct {
	cfg    platformfile.Config
	stream kafka.Config
}

// admin returns an admin service for the published configuration p.
func (w *world) admin(p *rkcyv1.PlatformConfig) *admin.Service {
	return admin.New(admin.Config{Log: w.stream, Router: topology.NewRouter(p), Author: func(context.Context) string { return "test" }})
}

func newWorld(t *testing.T, options ...fileOption) *world {
	t.Helper()
	return newWorldOn(t, kafkatest.Config(t), options...)
}

// newWorldOn is like newWorld, but uses the given broker.
func newWorldOn(t *testing.T, log kafka.Config, options ...fileOption) *world {
	t.Helper()
	file := newFile(t, log, db.Migrations(), partitioned("player", 2), partitioned("character", 2))
	file.Edge.AdminApi = new(true)
	for _, option := range options {
		option(file)
	}
	w := &world{stream: log, cfg: application().Complete(file)}
	publish(t, log, w.cfg)
	return w
}

// start runs a node until stop is called or the test ends, and then checks that it drained.
func (w *world) start(t *testing.T, roles node.Roles) (n *node.Node, stop func()) {
	t.Helper()
	return w.startApplication(t, application(), roles)
}

func (w *world) startApplication(t *testing.T, app node.Application, roles node.Roles) (n *node.Node, stop func()) {
	t.Helper()
	return startNode(t, node.Config{Application: app, Platform: w.cfg, Roles: roles})
}

// client returns a client of the node's edge.
func client(t *testing.T, n *node.Node, opts ...grpc.DialOption) rpgv1.RpgServiceClient {
	t.Helper()
	return rpgv1.NewRpgServiceClient(dialEdge(t, n, opts...))
}

func TestConfigValidateReportsEveryProblem(t *testing.T) {
	err := node.Config{Application: node.Application{Concerns: []node.Concern{
		rpgv1.NewPlayer(logic.Player{}), rpgv1.NewPlayer(logic.Player{}),
	}}, Platform: platformfile.Config{File: &platformv1.File{Name: new("UPPER")}}}.WithDefaults().Validate()
	if err == nil {
		t.Fatal("Validate returned no error")
	}
	// Every problem is reported at once.
	for _, want := range []string{
		"Name and at least one Concern", `Concern "player" is listed twice`, "UPPER",
		"kafka.bootstrap", "no role", "no primary",
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
}
