package httpapi

import (
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/rs/cors"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/weborigin"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// preflightAge is the time for which a browser may cache a preflight response.
const preflightAge = 10 * time.Minute

// Origins checks the Origin and Host headers of HTTP requests.
type Origins struct {
	Pages []string // allowed origins besides the edge's own; "*" allows any
	// Local is set if the server listens on loopback without authentication, which enables the check of the Host
	// header. Gateway.Serve sets it before serving.
	Local bool
	// Hosts lists the names that are accepted in the Host header in addition to local host names such as
	// localhost.
	Hosts []string
	// Cookies is set if a cookie can identify a caller.
	Cookies bool
}

// crossOrigin adds CORS support for the allowed origins. It also rejects unsafe methods from all
// other origins, because a browser may send such a request even though it hides the response from
// the page.
func (o *Origins) crossOrigin(api http.Handler) http.Handler {
	next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		safe := r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
		if from := dispatch.HeaderValue(r.Header, "Origin"); !safe && !o.allowed(from, r.Host) {
			fail(w, rpcstatus.New(codes.PermissionDenied, errreason.Origin, nil, "pages from %q may not call this edge", from))
			return
		}
		api.ServeHTTP(w, r)
	})
	return o.share(next)
}

// share lets pages from the allowed origins read the responses of next, and answers their preflight requests.
func (o *Origins) share(next http.Handler) http.Handler {
	if len(o.Pages) == 0 {
		return next
	}
	return cors.New(cors.Options{
		AllowedOrigins: o.Pages,
		AllowedMethods: []string{http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete},
		AllowedHeaders: []string{"*"}, // a method may read any header
		ExposedHeaders: slices.Concat(slices.Sorted(maps.Values(dispatch.ReturnedHeaders)),
			[]string{"Retry-After", dispatch.RateLimitHeader, dispatch.RatePolicyHeader}, connectResponseHeaders),
		MaxAge:           int(preflightAge.Seconds()),
		AllowCredentials: o.Cookies && !slices.Contains(o.Pages, "*"),
	}).Handler(next)
}

// allowed reports whether a request's Origin header is acceptable. Clients other than browsers send
// none, and are always allowed.
func (o *Origins) allowed(origin, host string) bool {
	return origin == "" || slices.Contains(o.Pages, "*") || o.isListed(origin) || hasHost(origin, host)
}

func (o *Origins) isListed(origin string) bool {
	return origin != "*" && slices.ContainsFunc(o.Pages, func(a string) bool { return strings.EqualFold(a, origin) })
}

func hasHost(origin, host string) bool {
	u, err := url.Parse(origin)
	return err == nil && u.Host != "" && strings.EqualFold(u.Host, host)
}

// cookiesOf returns the Cookie header of r if it shows the will of its user. A browser also adds it to the requests that
// another site causes. So "*" does not count here, and neither does the method: an existing API may write in a GET.
func (o *Origins) cookiesOf(r *http.Request) []string {
	cookie := r.Header["Cookie"]
	if cookie == nil {
		return nil
	}
	origin := r.Header.Get("Origin")
	var isOwn bool
	switch r.Header.Get("Sec-Fetch-Site") {
	case "same-origin", "none":
		isOwn = true
	case "": // it is no browser, or the request is a WebSocket's handshake, or lacks TLS
		isOwn = origin == "" || hasHost(origin, r.Host)
	}
	if isOwn || o.isListed(origin) {
		return cookie
	}
	return nil
}

// AllowedHosts returns the host names in Hosts, HTTPAddr and AllowedOrigins.
func AllowedHosts(c dispatch.Config) []string {
	names := slices.Clone(c.Hosts)
	if host, _, err := net.SplitHostPort(c.HTTPAddr); err == nil && host != "" {
		names = append(names, host)
	}
	for _, o := range c.AllowedOrigins {
		if u, err := url.Parse(o); err == nil {
			names = append(names, u.Hostname())
		}
	}
	return names
}

// misdirected protects an unauthenticated loopback server from DNS rebinding by rejecting unknown
// Host headers; see weborigin.Local. It also checks requests without an Origin, because browsers
// omit that header from a same-origin GET.
func (o *Origins) misdirected(r *http.Request) *status.Status {
	if !o.Local || weborigin.Local(r.Host, o.Hosts...) || slices.Contains(o.Pages, "*") {
		return nil
	}
	return rpcstatus.New(codes.PermissionDenied, errreason.Origin, nil,
		"host %q is not allowed: an edge on loopback without authentication accepts only local names, "+
			"because anyone can act as any user; behind a proxy or a tunnel, authenticate staff first; "+
			"if only this machine can use that name, add its origin to the allowed origins", r.Host)
}

// requireLocalHost rejects plain HTTP requests whose Host header is not allowed; see
// origins.misdirected. checkUpgrade performs the same check for WebSockets.
func (o *Origins) requireLocalHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if st := o.misdirected(r); st != nil {
			writeStatus(w, http.StatusMisdirectedRequest, st)
			return
		}
		next.ServeHTTP(w, r)
	})
}
