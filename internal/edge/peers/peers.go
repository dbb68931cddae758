package peers

import (
	"context"
	"log/slog"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
)

// Peers is a node's connection to the cluster. Until Open succeeds, it knows no other node and
// advertises nothing. Open must return before any concurrent call; after that, Peers is safe for
// concurrent use.
type Peers struct {
	cfg    Config
	logger *slog.Logger

	cluster *cluster.Cluster // nil without gossip
	server  *tunnel.Server   // nil without a tunnel
	client  *tunnel.Client   // nil without a tunnel
	// application has connections of its own, so that calls which clients cause never queue ahead of the platform's.
	application *tunnel.Client // nil without a tunnel
	leave       sync.Once
}

// Identity describes the local node to its peers.
type Identity struct {
	// ID is the node's member ID in the platform topic.
	ID string
	// Platform is "NAME.ENVIRONMENT", the DNS name in the certificates of the tunnel.
	Platform string
	// TopicID is the ID of the platform topic. It distinguishes platforms that have the same name
	// on different brokers. This matters because a stale gossip address in the platform topic may
	// now belong to a node of such a platform.
	TopicID string
	// Roles are the names of the node's roles.
	Roles []string
	// Handler serves the platform's calls from other nodes, and Gateway the application's. If both are nil, the node
	// has no tunnel.
	Handler tunnel.Handler
	Gateway *gateway.Gateway
	// RequireCert disables the tunnel unless the node has a certificate. Without one, any local
	// process could call the tunnel and bypass the authentication of the edge.
	RequireCert bool
}

// New returns a Peers that is not yet connected.
func New(cfg Config, logger *slog.Logger) *Peers { return &Peers{cfg: cfg, logger: logger} }

// Open starts listening for gossip and tunnel calls. It must not be called if Config.Off is set.
// The caller must call Leave and CloseTunnel, even after an error.
func (p *Peers) Open(self Identity) (err error) {
	if err := p.openTunnel(self); err != nil {
		return err
	}
	cfg := p.cfg.gossip(self.Platform+"."+self.TopicID, self.Roles)
	cfg.ID, cfg.Logger = self.ID, p.logger
	if p.server != nil {
		cfg.Tunnel = p.server.Addr()
	}
	p.cluster, err = cluster.Open(cfg)
	return err
}

func (p *Peers) openTunnel(self Identity) (err error) {
	if self.Handler == nil && self.Gateway == nil {
		return nil
	}
	cfg := p.cfg.tunnel(self.Platform)
	cfg.Logger = p.logger
	if cfg.CertFile == "" && self.RequireCert {
		p.logger.Info("the tunnel to other nodes is disabled: the edge authenticates its callers, but this node has no tunnel certificate")
		return nil
	}
	p.server, err = tunnel.Listen(cfg, self.Handler)
	if err != nil {
		return err
	}
	if self.Gateway != nil {
		p.server.AddGateway(self.Gateway)
	}
	find := func(id string) (string, bool) {
		if id == self.ID { // a node that drains has left the cluster, but its requests may still call it
			return p.cluster.Self().Tunnel, true
		}
		node, ok := p.cluster.Find(id)
		return node.Tunnel, ok && node.Tunnel != ""
	}
	p.client, err = tunnel.NewClient(cfg, find)
	if err != nil {
		return err
	}
	p.application, err = tunnel.NewClient(cfg, find)
	return err
}

// Leave tells the other nodes that this one is leaving, and stops the gossip. It may be called more
// than once.
func (p *Peers) Leave() {
	p.leave.Do(func() {
		if p.cluster == nil {
			return
		}
		if err := p.cluster.Close(); err != nil {
			p.logger.Debug("cannot announce that this node is leaving; the others will detect it", "error", err)
		}
	})
}

// CloseTunnel closes the tunnel in both directions.
func (p *Peers) CloseTunnel() {
	if p.server != nil {
		p.server.Close()
	}
	if p.client != nil {
		p.client.Close()
	}
	if p.application != nil {
		p.application.Close()
	}
}

// Serve serves tunnel calls until ctx is done.
func (p *Peers) Serve(ctx context.Context) {
	if p.server == nil {
		return
	}
	if err := p.server.Run(ctx); err != nil {
		p.logger.Error("the tunnel server stopped; other nodes will fall back to the log", "error", err)
	}
}

// Cluster returns the node's view of the cluster, or nil without gossip.
func (p *Peers) Cluster() *cluster.Cluster { return p.cluster }

// Tunnel returns the client for calls to other nodes, or nil without a tunnel.
func (p *Peers) Tunnel() *tunnel.Client { return p.client }

// ApplicationTunnel is like Tunnel, for the application's calls.
func (p *Peers) ApplicationTunnel() *tunnel.Client { return p.application }

// Addr returns the node's gossip address, or "" without gossip.
func (p *Peers) Addr() string {
	if p.cluster == nil {
		return ""
	}
	return p.cluster.Self().Addr
}

// TunnelAddr returns the address at which the node accepts calls, or "" without a tunnel.
func (p *Peers) TunnelAddr() string {
	if p.server == nil {
		return ""
	}
	return p.server.Addr()
}

// Nodes returns the live nodes, including this one. It returns nil without gossip.
func (p *Peers) Nodes() []cluster.Node {
	if p.cluster == nil {
		return nil
	}
	return p.cluster.Nodes()
}

// RemoteOwner returns the node that advertises a partition through gossip, and the epoch of that
// announcement, which is roughly its time in Unix ms (see cluster.Cluster.Owner). ok is false if the owner
// is unknown or is this node.
func (p *Peers) RemoteOwner(topic string, partition int32) (owner cluster.Node, epoch int64, ok bool) {
	if p.cluster == nil {
		return owner, 0, false
	}
	owner, epoch, ok = p.cluster.Owner(topic, partition)
	return owner, epoch, ok && owner.ID != p.cluster.Self().ID
}
