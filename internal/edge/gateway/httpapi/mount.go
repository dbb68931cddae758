package httpapi

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// withRoutes serves the routes of the services, and passes other requests to next.
func (g *Handler) withRoutes(services []dispatch.Service, next http.Handler) (http.Handler, error) {
	mux, mounted := http.NewServeMux(), false
	mux.Handle("/", next)
	for _, service := range services {
		for _, route := range service.Routes {
			if err := g.mount(mux, route); err != nil {
				return nil, fmt.Errorf("route %q: %w", route.Pattern, err)
			}
			mounted = true
		}
	}
	if !mounted {
		return next, nil
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The mux would redirect a path that is not clean, but in the API, a segment such as ".." is an ID.
		if given := r.URL.EscapedPath(); given != "/" && path.Clean(given) != strings.TrimSuffix(given, "/") {
			next.ServeHTTP(w, r)
			return
		}
		mux.ServeHTTP(w, r)
	}), nil
}

// mount adds a route to mux.
func (g *Handler) mount(mux *http.ServeMux, route dispatch.Route) (err error) {
	if route.Handler == nil {
		return errors.New("it has no Handler")
	}
	if route.Public && (route.EndUsers || route.Anonymous) {
		return errors.New("a Public route ignores credentials, so it cannot have EndUsers or Anonymous; " +
			"to accept a token optionally, set only Anonymous")
	}
	if route.MaxRequestBytes < 0 || route.MaxResponseBytes < 0 {
		return errors.New("MaxRequestBytes and MaxResponseBytes must not be negative")
	}
	defer func() {
		if p := recover(); p != nil { // this is how ServeMux reports an invalid pattern, or a conflict
			err = fmt.Errorf("%v", p)
		}
	}()
	before, rest, _ := strings.Cut(route.Pattern, "/")
	host := before[strings.LastIndexAny(before, " \t")+1:] // it follows the HTTP method
	if own := "/" + rest; g.builtins[own] != nil || own == devtoken.Path {
		return errors.New("the edge serves that path itself; choose another")
	}
	if hidden := coveredBy(g.Methods, route.Pattern, host); hidden != nil {
		return fmt.Errorf("it would hide the method %s; choose another path", hidden.Name[1:])
	}
	mux.Handle(route.Pattern, g.handlerOf(route))
	return nil
}

// handlerOf returns the handler of a route within the edge's checks.
func (g *Handler) handlerOf(route dispatch.Route) http.Handler {
	m := g.MethodOf(&route)
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		exposeAll(w.Header())
		g.boundedRaw(w, r, route.MaxRequestBytes, func(in received) { g.serveRoute(w, r, m, &route, in) })
	})
	origins := g.sockets.Origins
	if route.Public {
		// A public route grants nothing to a browser or a local caller, so it needs no check of the origin or the host.
		return origins.share(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			// Each address gets the limits of an anonymous user, whatever credentials it sends.
			serve(w, r.WithContext(auth.WithPrincipal(r.Context(), auth.Principal{Kind: auth.KindAnonymous})))
		}))
	}
	identity := *g.Identity
	identity.AdmitsAnonymous = route.Anonymous
	return origins.requireLocalHost(origins.crossOrigin(origins.authenticating(&identity, serve)))
}

// exposeAll lets a page read every header of a route's response, because a route does not declare its own.
func exposeAll(h http.Header) {
	if h.Get(exposeHeaders) != "" { // the request is from an allowed origin
		h.Set(exposeHeaders, "*")
	}
}

// coveredBy returns a method whose requests to a host match a pattern, or nil. It panics if the pattern is invalid.
func coveredBy(t dispatch.MethodTable, pattern, host string) *dispatch.Method {
	mux := http.NewServeMux()
	mux.Handle(pattern, http.NotFoundHandler())
	covers := func(verb, path string) bool {
		_, matched := mux.Handler(&http.Request{Method: verb, Host: host, URL: &url.URL{Path: path}})
		return matched != ""
	}
	for _, m := range t {
		if covers(http.MethodPost, m.Name) || slices.ContainsFunc(m.Rules, func(r *httprule.Rule) bool { return covers(r.Verb, r.Path) }) {
			return m
		}
	}
	return nil
}
