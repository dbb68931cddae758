package activity_test

import (
	"context"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/portal/activity"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// Serve the recent activity of a platform that runs on local brokers.
func Example() {
	_ = func(ctx context.Context, cfg platformfile.Config, types admin.Types, server grpc.ServiceRegistrar) error {
		log := kafka.Config{Bootstrap: "127.0.0.1:9092"}
		version, err := registry.Current(ctx, log, cfg.Names())
		if err != nil {
			return err
		}
		journal, err := activity.NewJournal(activity.Config{Log: log, Router: topology.NewRouter(version.GetConfig())})
		if err != nil {
			return err
		}
		service := &activity.Service{}
		adminv1.RegisterActivityServiceServer(server, service)
		service.Start(activity.ServiceConfig{
			Journal: journal, Types: types,
			About: func(context.Context) *adminv1.Portal { return &adminv1.Portal{} },
		})
		return journal.Run(ctx) // reads the log on demand
	}
}
