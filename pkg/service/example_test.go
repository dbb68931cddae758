package service_test

import (
	"context"

	"google.golang.org/grpc"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// players is a hand-written gRPC server.
type players struct {
	rpgv1.UnimplementedRpgServiceServer
	runner txn.Runner
}

func (p players) DeletePlayer(ctx context.Context, in *rpgv1.DeletePlayerRequest) (*rpgv1.Player, error) {
	return txn.Do(ctx, p.runner, rpgv1.PlayerDelete(in.GetId()))
}

// A hand-written service registers its server, and passes it the runner of the edge.
func ExampleDefinition() {
	_ = service.Definition{
		Register: func(s grpc.ServiceRegistrar, runner txn.Runner) {
			rpgv1.RegisterRpgServiceServer(s, players{runner: runner})
		},
	}
}
