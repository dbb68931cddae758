package edgetest_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

// Test that clients on every protocol see an unavailable platform as UNAVAILABLE.
func ExampleStart() {
	_ = func(t *testing.T) {
		e := edgetest.Start(t, edgetest.Config{
			Services: rpgedge.Services(),
			Runner: concerntest.NewRunner(t, concerntest.Config{
				Concerns: []platform.Concern{rpgv1.NewPlayer(logic.Player{})}, Functions: rpgedge.Functions(),
			}),
		})
		e.Inject(edgetest.Unavailable())
		e.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
			_, err := rpgv1.NewRpgServiceClient(conn).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "anna"})
			if status.Code(err) != codes.Unavailable {
				t.Error(err)
			}
		})
	}
}

// exampleT stands in for the *testing.T of a test.
type exampleT struct {
	testing.TB
	cleanups []func()
}

func (*exampleT) Helper()                  {}
func (*exampleT) Log(...any)               {}
func (*exampleT) Context() context.Context { return context.Background() }
func (t *exampleT) Cleanup(f func())       { t.cleanups = append(t.cleanups, f) }

func (t *exampleT) end() {
	for _, f := range slices.Backward(t.cleanups) {
		f()
	}
}

// startGame starts an edge whose transactions run in memory.
func startGame(t testing.TB) *edgetest.Edge {
	runner := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []platform.Concern{rpgv1.NewPlayer(logic.Player{})}, Functions: rpgedge.Functions(),
	})
	return edgetest.Start(t, edgetest.Config{Services: rpgedge.Services(), Runner: runner})
}

// The first response is lost. The client retries with the same idempotency key, and gets the original result instead
// of ALREADY_EXISTS.
func ExampleLoseResponse() {
	t := &exampleT{}
	defer t.end()
	e := startGame(t)
	e.Inject(edgetest.Times(1, edgetest.LoseResponse()))

	game := rpgv1.NewRpgServiceClient(edgetest.Client(t, client.Config{}, e.Clients))
	request := &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "anna", Username: "anna01"}}
	player, err := game.CreatePlayer(t.Context(), request)
	fmt.Println(player.GetId(), err)
	// Output: anna <nil>
}
