package node

import (
	"context"
	"os"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/maintenance"
	"github.com/rocketcycle/rocketcycle/internal/control/member"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// names returns the names of the roles, as they appear in the platform topic.
func (r Roles) names() (names []string) {
	for _, role := range []struct {
		enabled bool
		name    string
	}{{r.Edge, "edge"}, {r.Admin, registry.RoleAdmin}, {r.Processor, registry.RoleProcess}, {r.Storage, "storage"}, {r.Portal, "portal"}} {
		if role.enabled {
			names = append(names, role.name)
		}
	}
	return names
}

// newMember creates the member.Member that represents this node in the platform topic. It follows that topic, and
// passes new pauses and newly published platform versions to the node's components.
func (n *Node) newMember(router *topology.Router) *member.Member {
	self := &rkcyv1.Member{Id: n.id, Roles: n.cfg.Roles.names(), Gossip: n.peers.Addr(), Tunnel: n.peers.TunnelAddr()}
	if n.edge != nil {
		self.Edge = n.edge.edgeID
	}
	self.Host, _ = os.Hostname()
	self.Indexes, self.BuildsIndexes = n.cfg.Application.indexNames(), n.buildTarget() != nil
	if n.cfg.Roles.Processor {
		self.Concerns = n.cfg.concernNames()
		for _, c := range n.cfg.Application.AllConcerns() {
			if !slices.Contains(self.GetConcerns(), c.Name) {
				self.ExcludedConcerns = append(self.ExcludedConcerns, c.Name)
			}
		}
	}
	return member.New(member.Config{
		Log: n.cfg.log(), Names: router.Names(), Self: self, SessionTimeout: n.cfg.SessionTimeout, Logger: n.cfg.Logger,
		OnPauses: n.processors.setPauses,
		OnState: func(previous, s *registry.State) {
			if s.Current.GetVersion() > n.versions.Version().GetVersion() {
				n.cfg.Logger.Info("a new version of the platform was published", "version", s.Current.GetVersion(),
					"author", s.Current.GetAuthor())
				router.Update(s.Current.GetConfig())
				n.versions.Update(s.Current)
			}
			if err := n.processors.setIndexes(s); err != nil {
				n.member.Evict(err)
			}
			if previous == nil || previous.Current != s.Current {
				limits := s.Current.GetConfig().GetCallers()
				n.processors.budgets.SetLimits(limits)
				if n.edge != nil {
					n.edge.gateway.Admission().SetLimits(limits)
				}
			}
		},
	})
}

// runMaintenance runs the platform's maintenance tasks whenever this node is the maintenance
// leader, until ctx is done.
func (p *process) runMaintenance(ctx context.Context, router *topology.Router) error {
	if !await(ctx, p.member.Announced()) {
		return nil
	}
	return maintenance.Run(ctx, p.MaintenanceConfig(router))
}

// MaintenanceConfig returns the configuration with which a running node performs maintenance.
func (p *process) MaintenanceConfig(router *topology.Router) maintenance.Config {
	primary := p.cfg.Platform.Primary().GetName()
	log := p.cfg.log()
	author := "maintenance " + log.ClientID
	cfg := maintenance.Config{
		Log: log, Router: router, Member: p.id, State: p.member.State, Author: author, Logger: p.cfg.Logger,
		Checkpoints: &processor.Checkpoints{}, Processor: p.cfg.Roles.Processor,
		Report: p.member.SetMaintenanceProblem, Failed: p.failedTasks.Add,
		Operator: admin.New(admin.Config{
			Log: log, Router: router, Primary: primary, History: history.TableIn(p.targets[primary]), HistoryOff: p.cfg.history() == 0,
			Author: func(context.Context) string { return author },
		}),
		RenewOffsets: func(ctx context.Context, c *rkcyv1.ConcernConfig, handler, topic string) error {
			return changehandler.RenewOffsets(ctx, p.changeHandlerConfig(c, handler, topic))
		},
	}
	for _, t := range p.cfg.Platform.GetStorage().GetTargets() {
		cfg.Targets = append(cfg.Targets, t.GetName())
	}
	return cfg
}
