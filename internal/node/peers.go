package node

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// openPeers joins the cluster, unless that is disabled.
func (n *Node) openPeers(ctx context.Context, names topology.Names) error {
	if n.cfg.Cluster.Off {
		return nil
	}
	admin, err := kafka.NewAdmin(n.cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(ctx, n.cfg.StartTimeout)
	defer cancel()
	topicID, err := admin.TopicID(ctx, names.PlatformTopic())
	if err != nil {
		return txn.Errorf(errcode.Unavailable, "%w", err)
	}
	onlyTokens := n.security.onlyTokens || !n.cfg.Roles.Edge && n.cfg.MayHaveOnlyTokens()
	self := peers.Identity{
		ID: n.id, Platform: n.cfg.platformName(), TopicID: topicID,
		Roles: n.cfg.Roles.names(), RequireCert: n.cfg.Platform.Authenticates() || onlyTokens,
	}
	if n.cfg.Roles.Edge || n.cfg.Roles.Processor { // the other roles accept no calls from peers
		self.Handler = tunnelHandler{&n.processors}
	}
	if n.edge != nil {
		self.Gateway = n.edge.gateway
	}
	return n.peers.Open(self)
}

// platformName returns the name by which the nodes of a platform recognize each other.
func (c Config) platformName() string {
	return c.Platform.GetName() + "." + c.Platform.GetEnvironment()
}

// localState returns the providers of the local state that the node gossips to its peers.
func (n *Node) localState() peers.Local {
	local := peers.Local{Owned: n.processors.owned, Members: n.member.Members, LostBrokers: n.member.LostBrokers}
	if n.cfg.Roles.Edge {
		local.Edge, local.Callers = n.edge.server, n.edge.callers
	}
	return local
}

// callers implements peers.Callers.
func (e *edgeRole) callers(limit int) *adminv1.ListCallersResponse {
	out := &adminv1.ListCallersResponse{Edges: []*adminv1.EdgeTraffic{e.gateway.Traffic()}}
	for _, u := range e.gateway.Admission().Busiest(limit) {
		out.Callers = append(out.Callers, &adminv1.CallerUse{
			Caller: u.Caller, Limit: u.Limit, InFlight: int32(u.InFlight), Requests: int32(u.Requests),
			Rejected: int32(u.Rejected), BudgetUsed: int32(u.BudgetUsed),
		})
	}
	return out
}

// tunnelHandler serves calls from other nodes.
type tunnelHandler struct {
	processors *processorRole
}

// Read implements tunnel.Handler.
func (h tunnelHandler) Read(ctx context.Context, r tunnel.Read) ([]tunnel.Answer, error) {
	return h.processors.read(ctx, r)
}

// Submit implements tunnel.Handler.
func (h tunnelHandler) Submit(ctx context.Context, in *edgev1.TunnelSubmitRequest) (responses [][]byte, rejected []bool, err error) {
	return h.processors.submit(ctx, in.GetEdge(), submit.FromTunnel(in.GetRecords())...)
}
