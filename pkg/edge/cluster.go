package edge

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/edgeparts"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
)

// ClusterConfig configures gossip, the protocol by which servers find each other and notice failures.
type ClusterConfig struct {
	// Name is required. Servers with another name are rejected.
	Name string
	// Addr is the IP:port for gossip, over both UDP and TCP. Port 0 picks a free port. Default 127.0.0.1:0.
	Addr string
	// Join lists the gossip addresses of other servers. Reaching one of them is enough. The server keeps trying those
	// that do not respond, so servers can start in any order. It also keeps trying the last 32 members that have failed.
	Join []string
	// Keys encrypt the gossip, and have 16, 24 or 32 bytes each. The first encrypts, and any may decrypt. Without keys,
	// Addr must be a loopback address.
	Keys [][]byte
}

// TunnelConfig configures the tunnel, through which the servers of a cluster call each other.
type TunnelConfig struct {
	// Addr is the IP:port on which to accept calls. The default is a free port at the IP address of the gossip.
	Addr string
	// CertFile, KeyFile and CAFile are PEM files with the server's certificate, its private key, and the CAs that sign
	// the certificates of all servers. The certificate needs ClusterConfig.Name as a DNS name, for both server and client
	// authentication. The files are required unless Addr is a loopback address and the server authenticates no callers.
	CertFile, KeyFile, CAFile string
}

// peers returns the configuration of the gossip and the tunnel.
func (c Config) peers() peers.Config {
	if c.Cluster == nil {
		return peers.Config{Off: true}
	}
	out := peers.Config{Listen: c.Cluster.Addr, Join: c.Cluster.Join, Keys: c.Cluster.Keys}
	if t := c.Tunnel; t != nil {
		out.Tunnel = peers.TunnelConfig{Listen: t.Addr, Cert: t.CertFile, Key: t.KeyFile, CA: t.CAFile}
	} else {
		out.Tunnel.Listen = "127.0.0.1:0" // never opened, but valid without a certificate wherever the gossip listens
	}
	return out
}

func (c Config) validateCluster() error {
	authenticates := c.Authenticator != nil || c.TLS.ClientCAFile != ""
	switch {
	case c.Cluster != nil && c.Cluster.Name == "":
		return errors.New("the cluster has no name; set Cluster.Name")
	case c.Tunnel != nil && c.Cluster == nil:
		return errors.New("a tunnel needs a cluster; set Cluster")
	case c.Tunnel != nil && c.Tunnel.CertFile == "" && authenticates:
		return errors.New("any local process could bypass authentication through the tunnel; set Tunnel.CertFile, KeyFile and CAFile")
	}
	return c.peers().Validate()
}

// join makes the server a member of its cluster until ctx ends. The tunnel stays open until leave is called, for the
// requests that are draining.
func (s *Server) join(ctx context.Context) (leave func(), err error) {
	parts := edgeparts.Of(s)
	self := peers.Identity{ID: parts.ID, Platform: s.cfg.Cluster.Name, Roles: []string{"edge"}}
	if s.cfg.Tunnel != nil {
		self.Gateway = parts.Gateway
	}
	if err := parts.Peers.Open(self); err != nil {
		parts.Peers.CloseTunnel()
		return nil, err
	}
	gossip, stopGossip := context.WithCancel(ctx)
	tunnel, stopTunnel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { parts.Peers.Serve(tunnel) })
	running.Go(func() { parts.Peers.Gossip(gossip, peers.Standalone(s)) })
	running.Go(func() {
		<-gossip.Done()
		parts.Peers.Leave()
	})
	return func() {
		stopGossip()
		stopTunnel()
		running.Wait()
		parts.Peers.CloseTunnel()
	}, nil
}

// starting reports whether the server is not ready yet. Its peers must not be used then, because Run may be opening them.
func (s *Server) starting() bool {
	select {
	case <-s.ready:
		return false
	default:
		return true
	}
}

// Member is a server in a cluster.
type Member struct {
	// ID identifies the server until it stops.
	ID string
	// HTTPAddr and GRPCAddr are the addresses on which it listens for clients.
	HTTPAddr, GRPCAddr string
	// GossipAddr is its address for ClusterConfig.Join, or "" if it has no cluster.
	GossipAddr string
}

// Self returns this server. Its addresses are empty until it is ready.
func (s *Server) Self() Member {
	parts := edgeparts.Of(s)
	if s.starting() {
		return Member{ID: parts.ID}
	}
	return Member{ID: parts.ID, HTTPAddr: s.HTTPAddr(), GRPCAddr: s.GRPCAddr(), GossipAddr: parts.Peers.Addr()}
}

// Members returns this server and the others that it believes to be alive, sorted by ID. In a platform, those are the
// processes with the edge role. The list can be several seconds old, and servers can disagree about it.
func (s *Server) Members() []Member {
	self := s.Self()
	members := []Member{self}
	if s.starting() {
		return members
	}
	for _, n := range edgeparts.Of(s).Peers.Nodes() {
		if isEdge := n.HTTP != ""; isEdge && n.ID != self.ID {
			members = append(members, Member{ID: n.ID, HTTPAddr: n.HTTP, GRPCAddr: n.GRPC, GossipAddr: n.Addr})
		}
	}
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return members
}

// Tunnel returns a connection to the member with the given ID, which may be this server, for use with a generated gRPC
// client. It is cheap, and need not be closed.
//
// The tunnel serves the hand-written unary methods that have the option "internal", which clients cannot call. Such a
// method has the principal, the client address, the deadline and the trace of the calling context, but none of its
// headers. Its role is not checked, and its response is not masked. It cannot run a transaction that writes.
//
// Errors are gRPC statuses. A call is not retried, and may have run even if it fails with UNAVAILABLE or times out.
// Without a deadline, it times out after Config.DefaultTimeout.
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
	client := edgeparts.Of(c.server).Peers.ApplicationTunnel()
	if client == nil {
		return status.Error(codes.FailedPrecondition, "this edge has no tunnel; set edge.Config.Tunnel or, in a platform, "+
			"run without --no-gossip, and with --tunnel-cert if the edge authenticates its callers")
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.server.cfg.DefaultTimeout)
		defer cancel()
	}
	own := ServerFrom(ctx) == c.server && c.member == edgeparts.Of(c.server).ID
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
