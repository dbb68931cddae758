package tunnel

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// Every call of an application uses this one gRPC method, and names its own in a header. No name that an application
// passes on can therefore reach TunnelService, which trusts its callers with all data.
const (
	applicationService = "rkcy.edge.v1.Application"
	applicationMethod  = "/" + applicationService + "/Call"
)

// AddGateway makes the server pass the application's calls to g. It must be called before Run.
func (s *Server) AddGateway(g *gateway.Gateway) {
	serve := func(_ any, stream grpc.ServerStream) error { return g.ServeTunnel(stream) }
	s.grpc.RegisterService(&grpc.ServiceDesc{
		ServiceName: applicationService, Streams: []grpc.StreamDesc{{StreamName: "Call", Handler: serve}},
	}, nil)
}

// Call calls the method of the application that dispatch.TunnelContext has put into ctx. Its error is a gRPC status. A
// timeout causes no backoff, because an end user may have chosen the deadline.
func (c *Client) Call(ctx context.Context, id string, in, out any, opts ...grpc.CallOption) error {
	p, err := c.beginCall(id)
	if err != nil {
		return rpcstatus.Of(err).Err()
	}
	defer c.endCall(id, p)
	err = p.conn.Invoke(ctx, applicationMethod, in, out, opts...)
	// A status without details comes from gRPC itself. It names private addresses, and a method may return it to its client.
	if st := status.Convert(err); st.Code() == codes.Unavailable && len(st.Details()) == 0 {
		c.cfg.Logger.WarnContext(ctx, "a call through the tunnel has failed", "node", id, "error", err)
		return status.Errorf(codes.Unavailable, "node %s cannot be reached; the log of this edge has the cause", id)
	}
	return err
}

// beginCall returns the connection to a node, which Forget leaves open until endCall.
func (c *Client) beginCall(id string) (*peer, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p, err := c.connect(id)
	if err == nil {
		p.calls++
	}
	return p, err
}

func (c *Client) endCall(id string, p *peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p.calls--
	if forgotten := c.peers[id] != p; forgotten && p.calls == 0 {
		_ = p.conn.Close()
	}
}
