package httpapi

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
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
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
	verb, _, _ := strings.Cut(route.Pattern, " ")
	empty := (*emptypb.Empty)(nil).ProtoReflect().Type()
	m := &dispatch.Method{
		Name: "/" + route.Pattern, ShortName: route.Pattern, Route: true, Role: auth.Submitter, Input: empty, Output: empty,
		ReadOnly: verb == http.MethodGet || verb == http.MethodHead, Anonymous: route.Public || route.Anonymous,
	}
	m.EndUsers = m.Anonymous || route.EndUsers
	m.TakesPassword = route.Password
	if m.EndUsers && m.ReadOnly { // a viewer may read whatever an end user may
		m.Role = auth.Viewer
	}
	g.Observer.Prepare(m)
	origins := g.sockets.Origins
	if route.Public {
		// A public route grants nothing to a browser or a local caller, so it needs no check of the origin or the host.
		return origins.share(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			// Each address gets the limits of an anonymous user, whatever credentials it sends.
			r = r.WithContext(auth.WithPrincipal(r.Context(), auth.Principal{Kind: auth.KindAnonymous}))
			exposeAll(w.Header())
			g.boundedRaw(w, r, func(in received) { g.servePublicRoute(w, r, m, route, in) })
		}))
	}
	m.Unary = asMethod(m.Name, route.Handler)
	identity := *g.Identity
	identity.AdmitsAnonymous = route.Anonymous
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		exposeAll(w.Header())
		g.boundedRaw(w, r, func(in received) { g.serveRoute(w, r, m, in) })
	})
	return origins.requireLocalHost(origins.crossOrigin(authenticating(&identity, serve)))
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

// servePublicRoute calls the handler of a public route with a request that has been admitted. The call is limited, traced
// and measured like that of a method, but its transactions are independent of the request.
func (g *Handler) servePublicRoute(w http.ResponseWriter, r *http.Request, m *dispatch.Method, route dispatch.Route, in received) {
	conn := dispatch.HTTPConn(r.Context(), "", frame.JSON, r, nil) // the codec only estimates the memory of the body
	conn.Enclosed = true
	call := &dispatch.RequestCtx{Conn: conn, Target: m, Body: in.body, Deadline: time.Now().Add(in.timeout)}
	if !g.Enter(call) {
		fail(w, call.Status)
		return
	}
	st := status.New(codes.Internal, "the handler has panicked")
	defer func() { g.Finish(call, st) }()
	ctx, cancel := g.Invoker.NewContext(call)
	defer cancel()
	ctx = txnctx.WithRequest(g.Invoker.WithLayers(ctx, call), m.ShortName, call.Client.Name)
	ctx = txn.WithCaller(ctx, txn.Caller{}) // the handler authenticates the request itself
	r = r.WithContext(context.WithValue(ctx, errorMapperKey{}, g.ErrorMapper))
	r.Body = io.NopCloser(bytes.NewReader(in.body))
	route.Handler.ServeHTTP(w, r)
	st = nil
	if rec := recorderOf(w); rec != nil { // Config.Wrap may have replaced both the writer and the context
		call.RouteCode = rec.Code
	}
}
