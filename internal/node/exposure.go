package node

import (
	"net"
	"slices"
	"time"

	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// OnLoopback reports whether addr is a loopback address. It returns true for an empty address, whose default is
// on loopback, and for a malformed one, which is reported elsewhere.
func OnLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}

// PublicListeners describes the addresses of the node's edge and portal to which other machines can connect.
func (c Config) PublicListeners() (public []string) {
	add := func(name, addr string) {
		if !OnLoopback(addr) {
			public = append(public, name+" "+addr)
		}
	}
	if c.Roles.Edge {
		add("HTTP", c.Platform.GetEdge().GetHttp())
		add("gRPC", c.Platform.GetEdge().GetGrpc())
	}
	if c.Roles.Portal {
		add("the portal", c.Portal.HTTP)
		add("the portal's gRPC", c.Portal.GRPC)
	}
	return public
}

// Unauthenticated reports whether the node has an edge or a portal that admits callers without credentials.
func (c Config) Unauthenticated() bool {
	return (c.Roles.Edge || c.Roles.Portal) && !c.Platform.Authenticates()
}

// MayHaveOnlyTokens reports whether the application's own tokens may be all that identifies callers. That shows only when
// an edge opens the services, so any other process must assume it.
func (c Config) MayHaveOnlyTokens() bool {
	mayIssue := slices.ContainsFunc(c.Application.Services, func(s Service) bool { return s.Open != nil })
	return mayIssue && !c.Platform.Authenticates() && c.DevTokens == nil
}

// drainDelay returns the time for which a stopping edge keeps accepting requests. A load balancer, such as a Service of
// Kubernetes, routes to it for a moment longer. A proxy on the same machine tries the next edge by itself.
func drainDelay(e *platformv1.Edge) time.Duration {
	if OnLoopback(e.GetHttp()) && OnLoopback(e.GetGrpc()) {
		return 0
	}
	return 5 * time.Second
}
