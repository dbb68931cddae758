package node

import (
	"context"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/repartition"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/telemetry/monitor"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// RemoveRetired is for tests, which have another time.
func (n *Node) RemoveRetired(ctx context.Context, admin *kafka.Admin, p *rkcyv1.PlatformConfig, targets []string, now time.Time) error {
	return removeRetired(ctx, n.cfg.Logger, admin, p, targets, now)
}

// ToldLacks is PrimaryLacks by what the brokers were told.
func ToldLacks(ctx context.Context, log kafka.Config, name string, p *rkcyv1.PlatformConfig) ([]string, error) {
	return toldLacks(ctx, log, name, p)
}

func (n *Node) chores(admin *kafka.Admin, router *topology.Router) *chores {
	return &chores{cfg: &n.cfg, presence: n.presence, admin: admin, router: router, audit: n.cfg.steward(router)}
}

// Trim is for tests, which have another time.
func (n *Node) Trim(ctx context.Context, admin *kafka.Admin, router *topology.Router, now time.Time) {
	n.chores(admin, router).trim(ctx, now)
}

// JournalTrimmer returns a function that runs one round of journal trimming.
func (n *Node) JournalTrimmer(admin *kafka.Admin, router *topology.Router) func(context.Context) error {
	return n.chores(admin, router).deleteJournals
}

// Restore puts the settings of topics right.
func (n *Node) Restore(ctx context.Context, admin *kafka.Admin, router *topology.Router) error {
	return n.chores(admin, router).restore(ctx, router.Config())
}

// RepartitionWithin is Repartition with another bound of what is taken along.
func RepartitionWithin(ctx context.Context, log kafka.Config, cfg platformfile.Config, u *rollout.Update, maxBytes int64) (*repartition.Result, error) {
	r := repartition.New(log, cfg, u, "test", func(string) {})
	r.MaxBytes = maxBytes
	return r.Run(ctx)
}

// RepartitionLate is Repartition, with something that happens before it is announced.
func RepartitionLate(ctx context.Context, log kafka.Config, cfg platformfile.Config, u *rollout.Update, author string, meanwhile func()) (*repartition.Result, error) {
	r := repartition.New(log, cfg, u, author, func(string) {})
	if err := r.Open(ctx); err != nil {
		return nil, err
	}
	defer r.Close()
	meanwhile()
	return r.Apply(ctx)
}

// Chores returns what a node does once a minute, by a steward of its own.
func (n *Node) Chores(admin *kafka.Admin, router *topology.Router) func(context.Context) {
	c := n.chores(admin, router)
	return func(ctx context.Context) { c.look(ctx, 1) }
}

// Knows says whether the node has read that a member is there, and a version.
func (n *Node) Knows(member string, version uint64) bool {
	s := n.presence.state.Load()
	return s.Has(member) && s.Current.GetVersion() >= version
}

// TellEvery is called before Run.
func (n *Node) TellEvery(d time.Duration) { n.storage.toldInterval = d }

// ProgressWatch returns a function that takes one sample, for a node that is not running.
func (n *Node) ProgressWatch(t *testing.T, router *topology.Router, state *registry.State) func(context.Context, *kafka.Admin) []*rkcyv1.Stall {
	t.Helper()
	t.Cleanup(n.closeTargets)
	n.presence.state.Store(state)
	return monitor.NewProgress(n.monitorConfig(router)).Sample
}
