package node

import (
	"context"
	"net"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// openTunnel begins to listen to other nodes, and gets ready to call them. A node
// with nothing that they could ask for does neither.
func (n *Node) openTunnel() error {
	g := n.gossip
	cfg := n.cfg.Cluster.tunnel(n.platformName())
	cfg.Logger = n.cfg.Logger
	if cfg.CertFile == "" && n.cfg.Platform.Authenticates() {
		// Whoever is on this machine could call it, and need not say who he is.
		n.cfg.Logger.Info("no tunnel to other nodes: callers of the edge are authenticated, and nodes have no certificate")
		return nil
	}
	var err error
	if g.server, err = tunnel.Listen(cfg, asked{n}); err != nil {
		return err
	}
	g.client, err = tunnel.NewClient(cfg, func(id string) (string, bool) {
		node, ok := g.cluster.Find(id)
		return node.Tunnel, ok && node.Tunnel != ""
	})
	return err
}

// platformName is how the platform and its environment are called together.
func (n *Node) platformName() string {
	return n.cfg.Platform.GetName() + "." + n.cfg.Platform.GetEnvironment()
}

// tunnel returns the configuration of the tunnel. Without an address of its own,
// it listens where gossip does, at a free port.
func (c ClusterConfig) tunnel(name string) tunnel.Config {
	out := tunnel.Config{Name: name, Listen: c.Tunnel.Listen, CertFile: c.Tunnel.Cert, KeyFile: c.Tunnel.Key, CAFile: c.Tunnel.CA}
	if host, _, err := net.SplitHostPort(c.Listen); out.Listen == "" && err == nil {
		out.Listen = net.JoinHostPort(host, "0")
	}
	return out
}

// runTunnel answers other nodes until ctx ends.
func (n *Node) runTunnel(ctx context.Context) {
	if n.gossip.server == nil {
		return
	}
	if err := n.gossip.server.Run(ctx); err != nil {
		n.cfg.Logger.Error("other nodes are not answered any more; they go through the log", "error", err)
	}
}

// forgetGone ends connections to nodes that have gone, until ctx ends.
func (n *Node) forgetGone(ctx context.Context) {
	if n.gossip.client == nil {
		return
	}
	n.gossip.cluster.Follow(ctx, func(e cluster.Event) {
		if e.Kind == cluster.Leave || e.Kind == cluster.Fail {
			n.gossip.client.Forget(e.Node.ID)
		}
	})
}

// asked implements tunnel.Handler.
type asked struct{ node *Node }

// Read implements tunnel.Handler: from the caches of this node's processor.
func (a asked) Read(ctx context.Context, r tunnel.Read) ([]tunnel.Answer, error) {
	answers := make([]tunnel.Answer, len(r.Keys))
	p := a.node.processors.get()
	if p == nil {
		for i, key := range r.Keys {
			answers[i].Err = txn.Errorf(errcode.Unavailable, "%s %q is not served by this node now", r.Concern, key).With(processor.DetailNotOwner, "true")
		}
		return answers, nil
	}
	found, err := p.Read(ctx, processor.Read{Concern: r.Concern, Keys: r.Keys, Session: r.Session, After: r.After})
	if err != nil {
		return nil, err
	}
	for i, f := range found {
		answers[i] = tunnel.Answer{Instance: f.Instance, Err: f.Err}
	}
	return answers, nil
}

// Result implements tunnel.Handler: of what this node's edge has submitted.
func (a asked) Result(ctx context.Context, id txn.ID, wait bool, known func() error) (*rkcyv1.Response, error) {
	return a.node.results.Result(ctx, id, wait, known)
}
