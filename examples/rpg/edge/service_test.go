package edge_test

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// recorder counts the transactions that it passes to a runner.
type recorder struct {
	txn.Runner
	submitted atomic.Int32
}

func (r *recorder) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	r.submitted.Add(1)
	return r.Runner.Run(ctx, step)
}

// serve returns the game's edge, backed by r instead of a platform.
func serve(t *testing.T, r txn.Runner) *edgetest.Edge {
	t.Helper()
	return edgetest.Start(t, edgetest.Config{Services: edge.Services(), Runner: r})
}

// An invalid request changes nothing. The generated methods reject it before they submit a transaction.
func TestInvalidRequestsAreRejected(t *testing.T) {
	player := func(p *rpgv1.Player, mask ...string) func(rpgv1.RpgServiceClient) error {
		in := &rpgv1.UpdatePlayerRequest{Player: p}
		if mask != nil {
			in.UpdateMask = &fieldmaskpb.FieldMask{Paths: mask}
		}
		return func(c rpgv1.RpgServiceClient) error { _, err := c.UpdatePlayer(t.Context(), in); return err }
	}
	trade := func(lhs, rhs string) func(rpgv1.RpgServiceClient) error {
		return func(c rpgv1.RpgServiceClient) error {
			_, err := c.Trade(t.Context(), &rpgv1.TradeRequest{
				Lhs: &rpgv1.TradeSide{CharacterId: lhs}, Rhs: &rpgv1.TradeSide{CharacterId: rhs},
			})
			return err
		}
	}
	for name, c := range map[string]struct {
		call      func(rpgv1.RpgServiceClient) error
		want      codes.Code
		submitted int32
	}{
		"trade":                 {trade("brock", "thora"), codes.OK, 1},
		"trade with oneself":    {trade("brock", "brock"), codes.InvalidArgument, 1},
		"trade without a side":  {trade("brock", ""), codes.InvalidArgument, 1},
		"trade without another": {trade("", "thora"), codes.InvalidArgument, 1},
		"update":                {player(&rpgv1.Player{Id: "anna", Username: "anna02"}, "username"), codes.OK, 1},
		"update without a mask": {player(&rpgv1.Player{Id: "anna", Username: "anna02"}), codes.InvalidArgument, 1},
		"update of no field":    {player(&rpgv1.Player{Id: "anna", Username: "anna02"}, "name"), codes.InvalidArgument, 1},
		"update to empty":       {player(&rpgv1.Player{Id: "anna"}, "active"), codes.OK, 1},
		"update without id":     {player(&rpgv1.Player{Username: "anna02"}, "username"), codes.InvalidArgument, 1},
		"update of nothing":     {player(&rpgv1.Player{Id: "anna"}), codes.InvalidArgument, 1},
		"delete without id": {func(c rpgv1.RpgServiceClient) error {
			_, err := c.DeletePlayer(t.Context(), &rpgv1.DeletePlayerRequest{})
			return err
		}, codes.InvalidArgument, 0},
		"update of only the id": {player(&rpgv1.Player{Id: "anna", Username: "anna02"}, "id"), codes.InvalidArgument, 1},
	} {
		t.Run(name, func(t *testing.T) {
			game := tavern(t)
			game.Changes()
			r := &recorder{Runner: game}
			if err := c.call(rpgv1.NewRpgServiceClient(serve(t, r).GRPC())); status.Code(err) != c.want ||
				r.submitted.Load() != c.submitted {
				t.Errorf("%v after %d transactions, want %v after %d", err, r.submitted.Load(), c.want, c.submitted)
			}
			if changes := game.Changes(); c.want != codes.OK && len(changes) > 0 {
				t.Errorf("the request changed %v", changes)
			}
		})
	}
}
