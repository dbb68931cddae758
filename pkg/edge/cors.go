package edge

import (
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rs/cors"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/weborigin"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// preflightAge is how long a browser may remember what it was allowed.
const preflightAge = 10 * time.Minute

// origins are the pages of browsers that may call, and the names that they may do it by.
type origins struct {
	pages  []string // besides those of the edge itself; * is all
	logger *slog.Logger
	// local: only programs of this machine reach the HTTP address, and all of them may
	// do all. Run sets it before it serves. hosts are the names that requests may be
	// for then, besides those of this machine.
	local bool
	hosts []string
	// warnUnknownHost is for the first request that is for none of them.
	warnUnknownHost sync.Once
}

// crossOrigin lets pages of the allowed origins call next from a browser. With
// none, nothing is said about origins, and browsers keep answers from pages of
// others. What has effects is refused then: a browser would send it, whatever
// becomes of the answer.
func (o *origins) crossOrigin(api http.Handler) http.Handler {
	next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		safe := r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
		if from := r.Header.Get("Origin"); !safe && !o.allowed(from, r.Host) {
			fail(w, newStatus(codes.PermissionDenied, errreason.Origin, nil, "pages from %q may not call this edge", from))
			return
		}
		api.ServeHTTP(w, r)
	})
	if len(o.pages) == 0 {
		return next
	}
	return cors.New(cors.Options{
		AllowedOrigins: o.pages,
		AllowedMethods: []string{http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete},
		AllowedHeaders: append(slices.Sorted(maps.Keys(forwarded)), "Authorization", "X-Api-Key", "Content-Type", "Grpc-Timeout"),
		ExposedHeaders: append(slices.Sorted(maps.Values(returned)), "Retry-After", rateLimitHeader, ratePolicyHeader),
		MaxAge:         int(preflightAge.Seconds()),
	}).Handler(next)
}

// allowed checks the page that a browser says it connects for. What is
// not a browser says nothing.
func (o *origins) allowed(origin, host string) bool {
	if origin == "" {
		return true
	}
	if slices.Contains(o.pages, "*") || slices.ContainsFunc(o.pages, func(a string) bool { return strings.EqualFold(a, origin) }) {
		return true
	}
	u, err := url.Parse(origin)
	return err == nil && u.Host != "" && strings.EqualFold(u.Host, host)
}

// allowedHosts are the names of Hosts and AllowedOrigins, and the one to listen at.
func (c Config) allowedHosts() []string {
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

// misdirected refuses requests for names that are not this machine's, where that is
// all that protects it; see weborigin.Local. A request without an Origin may be a
// page's as well: browsers send none with a GET.
func (o *origins) misdirected(r *http.Request) *status.Status {
	if !o.local || weborigin.Local(r.Host, o.hosts...) || slices.Contains(o.pages, "*") {
		return nil
	}
	o.warnUnknownHost.Do(func() {
		o.logger.Warn("a request for a name that is not this machine's was refused; add its origin to the allowed ones if it comes through a proxy", "host", r.Host)
	})
	return newStatus(codes.PermissionDenied, errreason.Origin, nil,
		"%q is not a name of this machine, where all may do all; add its origin to the allowed ones if it is meant to be", r.Host)
}

// forThisMachine is misdirected for requests that are no WebSockets.
func (o *origins) forThisMachine(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if st := o.misdirected(r); st != nil {
			writeStatus(w, http.StatusMisdirectedRequest, st)
			return
		}
		next.ServeHTTP(w, r)
	})
}
