package server

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
)

// ClusterConfig is documented in package edge.
type ClusterConfig struct {
	Name, Addr string
	Join       []string
	Keys       [][]byte
}

// peers returns the configuration of the gossip and the tunnel.
func (c Config) peers() peers.Config {
	if c.Cluster == nil {
		return peers.Config{Off: true}
	}
	out := peers.Config{Listen: c.Cluster.Addr, Join: c.Cluster.Join, Keys: c.Cluster.Keys}
	if c.Tunnel != nil {
		out.Tunnel = *c.Tunnel
	} else {
		out.Tunnel.Listen = "127.0.0.1:0" // never opened, but valid without a certificate wherever the gossip listens
	}
	return out
}

func (c Config) validateCluster() error {
	authenticates := c.Authenticator != nil || c.TLSFiles.CA != ""
	switch {
	case c.Cluster != nil && c.Cluster.Name == "":
		return errors.New("the cluster has no name; set Cluster.Name")
	case c.Tunnel != nil && c.Cluster == nil:
		return errors.New("a tunnel needs a cluster; set Cluster")
	case c.Tunnel != nil && c.Tunnel.Cert == "" && authenticates:
		return errors.New("any local process could bypass authentication through the tunnel; set Tunnel.CertFile, KeyFile and CAFile")
	}
	return c.peers().Validate()
}

// join makes the server a member of its cluster until ctx ends. The tunnel stays open until leave is called, for the
// requests that are draining.
func (s *Server) join(ctx context.Context) (leave func(), err error) {
	self := peers.Identity{ID: s.cfg.ID, Platform: s.cfg.Cluster.Name, Roles: []string{"edge"}}
	if s.cfg.Tunnel != nil {
		self.Gateway = s.gateway
	}
	if err := s.cfg.Peers.Open(self); err != nil {
		s.cfg.Peers.CloseTunnel()
		return nil, err
	}
	gossip, stopGossip := context.WithCancel(ctx)
	tunnel, stopTunnel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { s.cfg.Peers.Serve(tunnel) })
	running.Go(func() { s.cfg.Peers.Gossip(gossip, peers.Standalone(s)) })
	running.Go(func() {
		<-gossip.Done()
		s.cfg.Peers.Leave()
	})
	return func() {
		stopGossip()
		stopTunnel()
		running.Wait()
		s.cfg.Peers.CloseTunnel()
	}, nil
}

// Peers returns the gossip and the tunnel.
func (s *Server) Peers() *peers.Peers { return s.cfg.Peers }

// starting reports whether the server is not ready yet. Its peers must not be used then, because Run may be opening them.
func (s *Server) starting() bool {
	select {
	case <-s.ready:
		return false
	default:
		return true
	}
}

// Member is documented in package edge.
type Member struct{ ID, HTTPAddr, GRPCAddr, GossipAddr string }

// Self returns this server. Its addresses are empty until it is ready.
func (s *Server) Self() Member {
	if s.starting() {
		return Member{ID: s.cfg.ID}
	}
	return Member{ID: s.cfg.ID, HTTPAddr: s.HTTPAddr(), GRPCAddr: s.GRPCAddr(), GossipAddr: s.cfg.Peers.Addr()}
}

// Members returns this server and the other edges that it believes to be alive, sorted by ID.
func (s *Server) Members() []Member {
	self := s.Self()
	members := []Member{self}
	if s.starting() {
		return members
	}
	for _, n := range s.cfg.Peers.Nodes() {
		if isEdge := n.HTTP != ""; isEdge && n.ID != self.ID {
			members = append(members, Member{ID: n.ID, HTTPAddr: n.HTTP, GRPCAddr: n.GRPC, GossipAddr: n.Addr})
		}
	}
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return members
}

// Tunnel returns a connection to the member with the given ID.
func (s *Server) Tunnel(memberID string) grpc.ClientConnInterface { return tunnelConn{s, memberID} }

type tunnelConn struct {
	server *Server
	member string
}

// Invoke implements grpc.ClientConnInterface.
func (c tunnelConn) Invoke(ctx context.Context, method string, in, out any, opts ...grpc.CallOption) error {
	if c.server.starting() {
		return status.Error(codes.Unavailable, "the edge is starting; try again")
	}
	client := c.server.cfg.Peers.ApplicationTunnel()
	if client == nil {
		return status.Error(codes.FailedPrecondition, "this edge has no tunnel"+staffnote.New("set edge.Config.Tunnel or, in a platform, "+
			"run without --no-gossip, and with --tunnel-cert if the edge authenticates its callers"))
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.server.cfg.DefaultTimeout)
		defer cancel()
	}
	own := dispatch.LayersFrom(ctx).Server == c.server && c.member == c.server.cfg.ID
	ctx, err := dispatch.TunnelContext(ctx, method, own)
	if err != nil {
		return rpcstatus.Of(err).Err()
	}
	return client.Call(ctx, c.member, in, out, opts...)
}

// NewStream implements grpc.ClientConnInterface.
func (tunnelConn) NewStream(_ context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, status.Errorf(codes.Unimplemented, "%s is a stream; the tunnel carries only unary calls", method)
}
