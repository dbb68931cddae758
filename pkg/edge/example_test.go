package edge_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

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

// A request that is repeated with the same idempotency key takes effect once. Package client sets the key by itself.
func Example_idempotencyKey() {
	t := &exampleT{}
	defer t.end()
	game := rpgv1.NewRpgServiceClient(startGame(t).GRPC())

	ctx := metadata.AppendToOutgoingContext(context.Background(), edge.IdempotencyKey, "sign-up-17")
	request := &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "anna", Username: "anna01"}}
	for range 2 {
		var header metadata.MD
		player, err := game.CreatePlayer(ctx, request, grpc.Header(&header))
		fmt.Println(player.GetId(), err, "replayed:", header.Get(edge.ReplayedKey))
	}
	// Output:
	// anna <nil> replayed: []
	// anna <nil> replayed: [true]
}

// A client sends the ETag that it has seen, so that it does not overwrite a later change.
func Example_ifMatch() {
	t := &exampleT{}
	defer t.end()
	ctx, game := context.Background(), rpgv1.NewRpgServiceClient(startGame(t).GRPC())

	var header metadata.MD
	request := &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "anna", Username: "anna01"}}
	if _, err := game.CreatePlayer(ctx, request, grpc.Header(&header)); err != nil {
		fmt.Println(err)
		return
	}
	ctx = metadata.AppendToOutgoingContext(ctx, edge.IfMatchKey, header.Get(edge.ETagKey)[0])
	for _, name := range []string{"anna02", "anna03"} {
		_, err := game.UpdatePlayer(ctx, &rpgv1.UpdatePlayerRequest{
			Player:     &rpgv1.Player{Id: "anna", Username: name},
			UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"username"}},
		})
		fmt.Println(name, status.Code(err))
	}
	// Output:
	// anna02 OK
	// anna03 FailedPrecondition
}
