package edge

import (
	"google.golang.org/grpc"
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
func (s *Server) Self() Member { return Member(s.impl().Self()) }

// Members returns this server and the others that it believes to be alive, sorted by ID. In a platform, those are the
// processes with the edge role. The list can be several seconds old, and servers can disagree about it.
func (s *Server) Members() (members []Member) {
	for _, m := range s.impl().Members() {
		members = append(members, Member(m))
	}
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
func (s *Server) Tunnel(memberID string) grpc.ClientConnInterface { return s.impl().Tunnel(memberID) }
