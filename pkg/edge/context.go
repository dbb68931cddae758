package edge

import (
	"context"
	"net/netip"

	"google.golang.org/grpc/peer"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
)

// ClientAddr returns the address of the client that made the current request, and whether it is
// known. This is the connection's peer address or, if the peer is in Config.TrustedProxies, the
// address from X-Forwarded-For. Clients cannot spoof it.
func ClientAddr(ctx context.Context) (netip.Addr, bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return netip.Addr{}, false
	}
	at, err := netip.ParseAddrPort(p.Addr.String())
	return at.Addr().Unmap(), err == nil
}

// WithBranch returns a context for a named branch of a request. A request with an idempotency key
// runs its writes one at a time, and a retry must repeat them in the same order. Each branch has
// its own order, so different branches can write concurrently. Give each goroutine of a handler a
// separate branch, with a name that is the same in every retry. WithBranch has no effect on a
// request without an idempotency key.
func WithBranch(ctx context.Context, name string) context.Context {
	return txnctx.WithBranch(ctx, name)
}
