package publichttp

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"syscall"
	"time"
)

// NewClient returns a client that connects only to public addresses, and follows no redirects. It uses no proxy.
// Share the client, and give each request a context with a deadline, such as a concern.Call.
func NewClient() *http.Client {
	dialer := &net.Dialer{Timeout: 10 * time.Second, Control: func(_, address string, _ syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(address); err != nil || !isPublic(to.Addr().Unmap().WithZone("")) {
			return fmt.Errorf("%s is not a public address", address)
		}
		return nil
	}}
	return &http.Client{
		Transport: &http.Transport{
			DialContext: dialer.DialContext, MaxIdleConns: 1000, MaxResponseHeaderBytes: 64 << 10,
			// A handshake outlasts its request, so a server that stays silent could use up the process's open files.
			TLSHandshakeTimeout: 10 * time.Second,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// isPublic reports whether an address is outside of private and reserved networks.
func isPublic(ip netip.Addr) bool {
	reserved := []string{
		"0.0.0.0/8", "100.64.0.0/10", "168.63.129.16/32", "192.0.0.0/24", "198.18.0.0/15", "240.0.0.0/4", // used within clouds
		"::/3", "2001::/32", "2002::/16", "8000::/1", // local, or translated to any IPv4 address
	}
	contains := func(prefix string) bool { return netip.MustParsePrefix(prefix).Contains(ip) }
	return ip.IsGlobalUnicast() && !ip.IsPrivate() && !slices.ContainsFunc(reserved, contains)
}
