package gateway

import (
	"context"
	"encoding/json"
	"net"
	"net/netip"

	"go.opentelemetry.io/otel/propagation"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This file serves the calls that an application's methods make to other edges. See
// docs/design/edge.md#calls-between-edges.

// tunnelCallKey is the header with a tunnelCall in JSON. It means nothing on the edge's public addresses.
const tunnelCallKey = "rkcy-call-bin"

// tunnelCall names a method, and the client on whose behalf another edge calls it.
type tunnelCall struct {
	Method    string
	Principal *auth.Principal // nil if the client was not authenticated
	Caller    txn.Caller
	From      string
	// Enclosed is true if a running request calls its own edge. That request is admitted, and the drain waits for it.
	Enclosed bool
}

// TunnelContext returns the context with which to call a method of an edge on behalf of the client in ctx. own
// is true if that is the edge from which ctx comes.
func TunnelContext(ctx context.Context, method string, own bool) (context.Context, error) {
	call := tunnelCall{Method: method, Caller: access.CallerFrom(ctx), From: connectionOf(ctx)}
	call.Enclosed = own && LayersFrom(ctx).Request.Lifetime.Err() == nil
	if p, ok := auth.PrincipalFrom(ctx); ok {
		call.Principal = &p
	}
	encoded, err := json.Marshal(call)
	if err != nil {
		return nil, err
	}
	// The other edge trusts these headers, so they replace any that a method may have copied from its client.
	header := propagation.MapCarrier{tunnelCallKey: string(encoded)}
	propagation.TraceContext{}.Inject(ctx, header)
	return metadata.NewOutgoingContext(ctx, metadata.New(header)), nil
}

// ServeTunnel serves a call that was made with TunnelContext. The tunnel must have authenticated the other edge.
func (s *Gateway) ServeTunnel(stream grpc.ServerStream) error {
	c, ctx := s.calls, stream.Context()
	var call tunnelCall
	header := metadata.ValueFromIncomingContext(ctx, tunnelCallKey)
	if len(header) != 1 || json.Unmarshal([]byte(header[0]), &call) != nil {
		return newStatus(codes.InvalidArgument, "", nil, "the header %s is missing or malformed", tunnelCallKey).Err()
	}
	m := c.methods[call.Method]
	if m == nil || !m.tunneled {
		return newStatus(codes.Unimplemented, "", nil,
			"this edge does not serve %.200q in the tunnel; the method must be hand-written, unary and marked internal", call.Method).Err()
	}
	r := &RequestCtx{conn: call.conn(ctx), method: m, decode: stream.RecvMsg}
	if !call.Enclosed {
		// Like a WebSocket, the call is unknown to the gateway's servers, but the drain must wait for it.
		leave, st := s.sockets.enter(r.conn.client, admission.Cost{admission.Requests: 1})
		if st != nil {
			return st.Err()
		}
		defer leave()
	}
	defer context.AfterFunc(s.sockets.work, r.Cancel)()
	defer func() { r.unsent.Release() }()
	if c.enter(r) {
		c.runHandler(r)
	}
	if r.Status != nil {
		return r.Status.Err()
	}
	response := &emptypb.Empty{}
	response.ProtoReflect().SetUnknown(r.Response) // it is encoded already
	return stream.SendMsg(response)
}

// conn returns a connection on which the call appears to come from its client.
func (t tunnelCall) conn(ctx context.Context) *ConnCtx {
	if t.Principal != nil {
		ctx = auth.WithPrincipal(ctx, *t.Principal)
	}
	if addr, err := netip.ParseAddrPort(t.From); err == nil {
		ctx = peer.NewContext(ctx, &peer.Peer{Addr: net.TCPAddrFromAddrPort(addr)})
	}
	conn := enclosedConn(txn.WithCaller(ctx, t.Caller))
	conn.protocol = "tunnel"
	conn.codec = frame.Proto
	conn.tunneled = true
	return conn
}

// checkTunneled rejects a write by a method that another edge has called. The client's idempotency key and conditions
// do not reach such a method, so a retry would repeat the write.
func checkTunneled(ctx context.Context, step txn.Step) error {
	if step.ReadOnly() || !LayersFrom(ctx).tunneled {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"a method that is called through the tunnel cannot write; run the transaction in the method that the client has called")
}
