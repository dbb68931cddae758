package push_test

import (
	"context"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/service"
)

// Serve an edge whose clients can subscribe to instances. Package kafkalog provides
// the Log.
func Example() {
	_ = func(ctx context.Context, log push.Log, own service.Definition) error {
		pusher := push.New(push.Config{
			InstanceType: func(concern string) protoreflect.FullName {
				return map[string]protoreflect.FullName{"character": "rpg.v1.Character"}[concern]
			},
			Current: func(context.Context, string, string) (uint64, []byte, error) {
				return 0, nil, nil // a real implementation reads the instance in a transaction
			},
		})
		server, err := edge.NewServer(edge.Config{}, nil, own, pusher.Service())
		if err != nil {
			return err
		}
		pusher.Start(log) // the log is read on demand
		defer pusher.Close()
		return server.Run(ctx)
	}
}
