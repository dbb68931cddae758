package gateway

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Route is an application's own HTTP handler. See service.Route.
type Route struct {
	Pattern                     string
	EndUsers, Anonymous, Public bool
	Password                    bool
	Handler                     http.Handler
}

// withRoutes serves the routes of the services, and passes other requests to next.
func (g *httpHandler) withRoutes(services []Service, next http.Handler) (http.Handler, error) {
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
func (g *httpHandler) mount(mux *http.ServeMux, route Route) (err error) {
	if route.Handler == nil {
		return errors.New("it has no Handler")
	}
	if route.Public && (route.EndUsers || route.Anonymous) {
		return errors.New("a Public route ignores credentials, so it cannot have EndUsers or Anonymous; " +
			"to accept a token optionally, set only Anonymous")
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
	if hidden := g.methods.coveredBy(route.Pattern, host); hidden != nil {
		return fmt.Errorf("it would hide the method %s; choose another path", hidden.name[1:])
	}
	mux.Handle(route.Pattern, g.handlerOf(route))
	return nil
}

// handlerOf returns the handler of a route within the edge's checks.
func (g *httpHandler) handlerOf(route Route) http.Handler {
	verb, _, _ := strings.Cut(route.Pattern, " ")
	empty := (*emptypb.Empty)(nil).ProtoReflect().Type()
	m := &method{
		name: "/" + route.Pattern, shortName: route.Pattern, route: true, role: auth.Submitter, input: empty, output: empty,
		readOnly: verb == http.MethodGet || verb == http.MethodHead, anonymous: route.Public || route.Anonymous,
	}
	m.endUsers = m.anonymous || route.EndUsers
	m.takesPassword = route.Password
	if m.endUsers && m.readOnly { // a viewer may read whatever an end user may
		m.role = auth.Viewer
	}
	g.observer.prepare(m)
	origins := g.sockets.origins
	if route.Public {
		// A public route grants nothing to a browser or a local caller, so it needs no check of the origin or the host.
		return origins.share(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			// Each address gets the limits of an anonymous user, whatever credentials it sends.
			r = r.WithContext(auth.WithPrincipal(r.Context(), auth.Principal{Kind: auth.KindAnonymous}))
			exposeAll(w.Header())
			g.boundedRaw(w, r, func(in received) { g.servePublicRoute(w, r, m, route, in) })
		}))
	}
	m.unary = asMethod(m.name, route.Handler)
	identity := *g.identity
	identity.admitsAnonymous = route.Anonymous
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		exposeAll(w.Header())
		g.boundedRaw(w, r, func(in received) { g.serveRoute(w, r, m, in) })
	})
	return origins.requireLocalHost(origins.crossOrigin(identity.authenticating(serve)))
}

// exposeAll lets a page read every header of a route's response, because a route does not declare its own.
func exposeAll(h http.Header) {
	if h.Get(exposeHeaders) != "" { // the request is from an allowed origin
		h.Set(exposeHeaders, "*")
	}
}

// coveredBy returns a method whose requests to a host match a pattern, or nil. It panics if the pattern is invalid.
func (t methodTable) coveredBy(pattern, host string) *method {
	mux := http.NewServeMux()
	mux.Handle(pattern, http.NotFoundHandler())
	covers := func(verb, path string) bool {
		_, matched := mux.Handler(&http.Request{Method: verb, Host: host, URL: &url.URL{Path: path}})
		return matched != ""
	}
	for _, m := range t {
		if covers(http.MethodPost, m.name) || slices.ContainsFunc(m.rules, func(r *httprule.Rule) bool { return covers(r.Verb, r.Path) }) {
			return m
		}
	}
	return nil
}

// servePublicRoute calls the handler of a public route with a request that has been admitted. The call is limited, traced
// and measured like that of a method, but its transactions are independent of the request.
func (g *httpHandler) servePublicRoute(w http.ResponseWriter, r *http.Request, m *method, route Route, in received) {
	conn := g.httpConn(r.Context(), "", frame.JSON, r, nil) // the codec only estimates the memory of the body
	conn.enclosed = true
	call := &RequestCtx{conn: conn, method: m, Body: in.body, deadline: time.Now().Add(in.timeout)}
	if !g.enter(call) {
		fail(w, call.Status)
		return
	}
	st := status.New(codes.Internal, "the handler has panicked")
	defer func() { g.finish(call, st) }()
	ctx, cancel := g.newContext(call)
	defer cancel()
	ctx = txnctx.WithRequest(g.withLayers(ctx, call), m.shortName, call.client.name)
	ctx = txn.WithCaller(ctx, txn.Caller{}) // the handler authenticates the request itself
	r = r.WithContext(context.WithValue(ctx, errorMapperKey{}, g.errorMapper))
	r.Body = io.NopCloser(bytes.NewReader(in.body))
	route.Handler.ServeHTTP(w, r)
	st = nil
	if rec := recorderOf(w); rec != nil { // Config.Wrap may have replaced both the writer and the context
		call.routeCode = rec.code
	}
}

// code returns the code under which a finished call is counted.
func (r *RequestCtx) code() codes.Code {
	switch {
	case r.Status != nil || r.routeCode < http.StatusBadRequest:
		return r.Status.Code()
	case r.routeCode < http.StatusInternalServerError:
		return codes.InvalidArgument
	default:
		return codes.Internal
	}
}
