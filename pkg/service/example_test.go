package service_test

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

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

func ExampleRequire() {
	request := &rpgv1.DeletePlayerRequest{}
	fmt.Println(service.Require("id", request.GetId()))
	// Output: INVALID_ARGUMENT: id is missing (field=id)
}

// An update method checks its request's mask, and passes the paths to the generated Update.
func ExampleUpdatePaths() {
	for _, paths := range [][]string{{"username"}, {"id", "username"}, {"id"}} {
		fmt.Println(service.UpdatePaths(&rpgv1.Player{}, "id", &fieldmaskpb.FieldMask{Paths: paths}))
	}
	// Output:
	// [username] <nil>
	// [username] <nil>
	// [] INVALID_ARGUMENT: the id cannot be changed (field=update_mask)
}
