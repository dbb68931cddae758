package node

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/control/maintenance"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/monitor"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Probe gives the tests in test/inprocess access to the parts of a node. Nothing else may use it.
type Probe struct{ *Node }

// Probe returns the node's probe.
func (n *Node) Probe() Probe { return Probe{n} }

// Maintenance returns a maintenance worker for a running node, separate from the node's own.
func (n Probe) Maintenance(admin *kafka.Admin, router *topology.Router) *maintenance.Worker {
	return maintenance.New(n.maintenanceConfig(router), admin)
}

// Knows reports whether the node has seen a member and at least the given version.
func (n Probe) Knows(member string, version uint64) bool {
	s := n.member.State()
	return s.Has(member) && s.Current.GetVersion() >= version
}

// ProgressWatch returns a function that samples the group offsets once and returns the stalls
// found, and another that closes the node. The node must not be running.
func (n Probe) ProgressWatch(
	router *topology.Router, state *registry.State,
) (func(context.Context, *kafka.Admin) []*rkcyv1.Problem, func()) {
	cfg := n.monitorConfig(router)
	cfg.State = func() *registry.State { return state }
	return monitor.NewProgress(cfg).Sample, n.close
}
