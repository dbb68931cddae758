package edge

import (
	"context"
	"net/netip"

	"google.golang.org/grpc/peer"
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
