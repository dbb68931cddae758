package node

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/maintenance"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/repartition"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/telemetry/monitor"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Maintenance returns a maintenance worker for a running node, separate from the node's own.
func (n *Node) Maintenance(admin *kafka.Admin, router *topology.Router) *maintenance.Worker {
	return maintenance.New(n.maintenanceConfig(router), admin)
}

// RepartitionWithin runs a repartition that may copy at most maxBytes per Concern to the new
// partitions.
func RepartitionWithin(ctx context.Context, log kafka.Config, cfg platformfile.Config, u *rollout.Update, maxBytes int64) (*repartition.Result, error) {
	r := repartition.New(log, cfg, u, "test", func(string) {})
	r.MaxBytes = maxBytes
	return r.Run(ctx)
}

// RepartitionLate runs a repartition, and calls the callback after creating the new topics but
// before announcing the change.
func RepartitionLate(ctx context.Context, log kafka.Config, cfg platformfile.Config, u *rollout.Update, author string, meanwhile func()) (*repartition.Result, error) {
	r := repartition.New(log, cfg, u, author, func(string) {})
	if err := r.Open(ctx); err != nil {
		return nil, err
	}
	defer r.Close()
	meanwhile()
	return r.Apply(ctx)
}

// Knows reports whether the node has seen a member and at least the given version.
func (n *Node) Knows(member string, version uint64) bool {
	s := n.member.State()
	return s.Has(member) && s.Current.GetVersion() >= version
}

// ProgressWatch returns a function that samples the group offsets once and returns the stalls
// found. The node must not be running.
func (n *Node) ProgressWatch(t *testing.T, router *topology.Router, state *registry.State) func(context.Context, *kafka.Admin) []*rkcyv1.Stall {
	t.Helper()
	t.Cleanup(n.close)
	cfg := n.monitorConfig(router)
	cfg.State = func() *registry.State { return state }
	return monitor.NewProgress(cfg).Sample
}
