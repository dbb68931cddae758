package dispatch

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/grpc/peer"
)

// ForwardedFor is the header to which each proxy appends the address of its client.
const ForwardedFor = "x-forwarded-for"

// Peers knows where calls come from. It makes the ConnCtx of gRPC calls.
type Peers struct {
	proxies       proxies
	authenticates bool // the edge has an Authenticator
}

func newPeers(cfg Config) (*Peers, error) {
	trusted, err := parseProxies(cfg.TrustedProxies)
	if err != nil {
		return nil, err
	}
	return &Peers{proxies: trusted, authenticates: cfg.Authenticator != nil}, nil
}

// IsProxy reports whether a connection from the given address and port is that of a trusted proxy.
func (c *Peers) IsProxy(from string) bool {
	at, err := netip.ParseAddrPort(from)
	return err == nil && c.proxies.trust(at.Addr().Unmap())
}

// proxies holds the address ranges of the trusted proxies.
type proxies []netip.Prefix

func parseProxies(list []string) (out proxies, err error) {
	for _, text := range list {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			var a netip.Addr
			if a, err = netip.ParseAddr(text); err != nil {
				return nil, fmt.Errorf("TrustedProxies: %q is not an IP address or a range like 10.0.0.0/8", text)
			}
			p = netip.PrefixFrom(a.Unmap(), a.Unmap().BitLen())
		}
		out = append(out, p)
	}
	return out, nil
}

func (p proxies) trust(a netip.Addr) bool {
	return slices.ContainsFunc(p, func(n netip.Prefix) bool { return n.Contains(a) })
}

// client returns the client's address, given the peer address and the X-Forwarded-For values. It
// follows the header from right to left until it reaches an untrusted address. The port is always
// the peer's.
func (p proxies) client(remote string, hops []string) string {
	if len(p) == 0 {
		return remote
	}
	at, err := netip.ParseAddrPort(remote)
	if err != nil || !p.trust(at.Addr().Unmap()) {
		return remote
	}
	client := at.Addr().Unmap()
	for _, text := range slices.Backward(strings.Split(strings.Join(hops, ","), ",")) {
		// Trusted proxies write valid addresses, so an invalid entry came from a client.
		next, ok := addrOf(strings.TrimSpace(text))
		if !ok {
			break
		}
		if client = next; !p.trust(client) {
			break
		}
	}
	return netip.AddrPortFrom(client, at.Port()).String()
}

func addrOf(text string) (netip.Addr, bool) {
	if a, err := netip.ParseAddr(text); err == nil {
		return a.Unmap(), true
	}
	at, err := netip.ParseAddrPort(text)
	return at.Addr().Unmap(), err == nil
}

// Address sets r.RemoteAddr to the client's address.
func (c *Peers) Address(r *http.Request) {
	name := webNames[ForwardedFor]
	r.RemoteAddr = c.proxies.client(r.RemoteAddr, r.Header[name])
	// Do not pass on a header that the client may have forged.
	delete(r.Header, name)
}

// peer returns the client of a gRPC call, given its peer and its X-Forwarded-For values.
func (p proxies) peer(from *peer.Peer, hops []string) *peer.Peer {
	if len(hops) == 0 {
		return from
	}
	addr, err := netip.ParseAddrPort(p.client(from.Addr.String(), hops))
	if err != nil {
		return from
	}
	client := *from
	client.Addr = net.TCPAddrFromAddrPort(addr)
	return &client
}
