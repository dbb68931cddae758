package admin_test

import (
	"context"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// Pause a Concern of a platform that runs on local brokers.
func ExampleService_Pause() {
	_ = func(ctx context.Context, cfg platformfile.Config) error {
		log := kafka.Config{Bootstrap: "127.0.0.1:9092"}
		version, err := registry.Current(ctx, log, cfg.Names())
		if err != nil {
			return err
		}
		s := admin.New(admin.Config{Log: log, Router: topology.NewRouter(version.GetConfig())})
		_, err = s.Pause(ctx, &adminv1.PauseRequest{Scope: &adminv1.Scope{Concern: "player"}, Reason: "bad release"})
		return err
	}
}

// Changes lists the differences field by field.
func ExampleChanges() {
	before := map[string]any{"username": "anna", "active": true}
	after := map[string]any{"username": "anna", "active": false}
	fmt.Println(admin.Changes(before, after))
	fmt.Println(admin.StateText(adminv1.TransactionStatus_STATE_COMMITTED))
	// Output:
	// [active: false instead of true]
	// committed
}
