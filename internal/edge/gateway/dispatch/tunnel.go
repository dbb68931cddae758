package dispatch

import (
	"context"
	"encoding/json"
	"net"
	"net/netip"

	"go.opentelemetry.io/otel/propagation"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This file serves the calls that an application's methods make to other edges. See
// docs/design/edge.md#calls-between-edges.

// TunnelCallKey is the header with a TunnelCall in JSON. It means nothing on the edge's public addresses.
const TunnelCallKey = "rkcy-call-bin"

// TunnelCall names a method, and the client on whose behalf another edge calls it.
type TunnelCall struct {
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
	call := TunnelCall{Method: method, Caller: access.CallerFrom(ctx), From: connectionOf(ctx)}
	call.Enclosed = own && LayersFrom(ctx).Request.Lifetime.Err() == nil
	if p, ok := auth.PrincipalFrom(ctx); ok {
		call.Principal = &p
	}
	encoded, err := json.Marshal(call)
	if err != nil {
		return nil, err
	}
	// The other edge trusts these headers, so they replace any that a method may have copied from its client.
	header := propagation.MapCarrier{TunnelCallKey: string(encoded)}
	propagation.TraceContext{}.Inject(ctx, header)
	return metadata.NewOutgoingContext(ctx, metadata.New(header)), nil
}

// Conn returns a connection on which the call appears to come from its client.
func (t TunnelCall) Conn(ctx context.Context) *ConnCtx {
	if t.Principal != nil {
		ctx = auth.WithPrincipal(ctx, *t.Principal)
	}
	if addr, err := netip.ParseAddrPort(t.From); err == nil {
		ctx = peer.NewContext(ctx, &peer.Peer{Addr: net.TCPAddrFromAddrPort(addr)})
	}
	conn := EnclosedConn(txn.WithCaller(ctx, t.Caller))
	conn.Protocol = "tunnel"
	conn.Codec = frame.Proto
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
