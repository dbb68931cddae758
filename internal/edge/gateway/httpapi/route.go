package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Handler serves HTTP.
type Handler struct {
	*dispatch.Calls
	sockets *Sockets
	serving func() bool
	openapi func() []byte // nil if no service has an OpenAPI document
	mux     *runtime.ServeMux
	// fixed has those routes of mux whose paths have no variables. mux would try every route in turn.
	fixed   map[fixedRoute]runtime.HandlerFunc
	connect *connectServer
	// slowHolders is dispatch.TransferConfig.SlowHolders.
	slowHolders chan struct{}
	// builtins has the handlers of the edge's own paths, and api serves all others.
	builtins map[string]http.HandlerFunc
	api      http.Handler
}

type fixedRoute struct{ verb, path string }

// NewHandler returns the HTTP handler. All methods must already be registered.
func NewHandler(c *dispatch.Calls, s *Sockets, services []dispatch.Service, document func() []byte, serving func() bool) (*Handler, error) {
	g := &Handler{Calls: c, sockets: s, serving: serving, openapi: document, slowHolders: make(chan struct{}, dispatch.SlowHolders)}
	s.Origins.Cookies = c.Config.AcceptsCookies() || c.Config.Development() != nil
	var err error
	g.mux, err = g.newMux()
	if err != nil {
		return nil, err
	}
	authenticated := s.Origins.authenticating(c.Identity, http.HandlerFunc(g.serveAPI))
	g.api = g.withFrontend(s.Origins.crossOrigin(g.withDevTokens(authenticated)))
	g.connect = newConnectServer(g)
	clock := s.Origins.crossOrigin(Clock{Now: c.Config.Clock}.handler())
	g.builtins = map[string]http.HandlerFunc{
		"/healthz":          serveHealth,
		"/readyz":           g.serveReadiness,
		"/openapi.json":     g.serveOpenAPI,
		dispatch.SocketPath: g.serveSocket,

		edgev1.ClockService_GetTime_FullMethodName: clock.ServeHTTP,
	}
	g.api, err = g.withRoutes(services, g.connect.recognize(s.Origins.requireLocalHost(g.api)))
	if err != nil {
		return nil, err
	}
	if c.Config.Wrap != nil {
		g.api = withMiddleware(c.Config.Wrap, g.api)
	}
	return g, nil
}

// newMux builds a router from the methods' google.api.http options.
func (g *Handler) newMux() (*runtime.ServeMux, error) {
	mux := runtime.NewServeMux(
		runtime.WithErrorHandler(func(
			_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, _ *http.Request, err error,
		) {
			fail(w, rpcstatus.New(codes.InvalidArgument, "", nil, "%s", err)) // the path is malformed
		}),
		runtime.WithRoutingErrorHandler(func(
			_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, code int,
		) {
			g.bounded(w, r, func(received) { g.noRoute(w, r, code) })
		}),
		// IDs may contain any character. Only an unescaped slash separates path segments.
		runtime.WithUnescapingMode(runtime.UnescapingModeAllExceptReserved),
		// A form POST must not be treated as a GET.
		runtime.WithDisablePathLengthFallback(),
		runtime.WithDisableHTTPMethodOverride(),
	)
	type route struct {
		verb string
		m    *dispatch.Method
		rule *httprule.Rule
	}
	routes := map[string]route{}
	g.fixed = map[fixedRoute]runtime.HandlerFunc{}
	var errs []error
	for _, m := range g.Methods {
		for _, r := range m.Rules {
			verbs := []string{r.Verb}
			if r.Verb == http.MethodGet {
				verbs = append(verbs, http.MethodHead)
			}
			for _, verb := range verbs {
				if m.Info.IsClientStream {
					continue // HTTP routes do not support client streaming
				}
				order := r.Order() + verb
				if have, ok := routes[order]; ok {
					errs = append(errs, fmt.Errorf("route %s %s is declared by both %s and %s; change one of them",
						verb, r.Path, have.m.Name[1:], m.Name[1:]))
				}
				routes[order] = route{verb, m, r}
			}
		}
	}
	// The router tries the most recently added route first.
	for _, order := range slices.Backward(slices.Sorted(maps.Keys(routes))) {
		r := routes[order]
		handler := g.route(r.m, r.rule)
		if !strings.ContainsAny(r.rule.Path, "{*%") {
			g.fixed[fixedRoute{r.verb, r.rule.Path}] = handler
		}
		if err := mux.HandlePath(r.verb, r.rule.Path, handler); err != nil {
			errs = append(errs, fmt.Errorf("%s: path %q: %w", r.m.Name[1:], r.rule.Path, err))
		}
	}
	return mux, errors.Join(errs...)
}

// route returns the handler for one HTTP rule of a method.
func (g *Handler) route(m *dispatch.Method, rule *httprule.Rule) runtime.HandlerFunc {
	read := func(r *http.Request, path map[string]string, body []byte) func(any) error {
		return func(v any) error {
			in, ok := v.(proto.Message)
			if !ok {
				return dispatch.ErrNoMessage
			}
			return rule.Read(in, httprule.Received{URL: r.URL, Path: path, Body: body, Unmarshal: m.DecodeJSON}, m.Mask)
		}
	}
	return func(w http.ResponseWriter, r *http.Request, path map[string]string) {
		switch {
		case rule.HasEmptySegment(r.URL.EscapedPath(), path):
			g.bounded(w, r, func(received) { g.noRoute(w, r, http.StatusNotFound) })
		case m.Subscription:
			g.serveSubscription(w, r, m, read(r, path, nil))
		case m.Info.IsServerStream:
			g.bounded(w, r, func(in received) {
				if st := m.CheckSize(dispatch.ClientOf(r.Context(), r.RemoteAddr), len(in.body)); st != nil {
					fail(w, st)
					return
				}
				ctx, cancel := context.WithTimeout(r.Context(), in.timeout)
				defer cancel()
				g.serveLines(ctx, w, r, m, read(r, path, in.body))
			})
		default:
			g.bounded(w, r, func(in received) { g.serveMethod(w, r, m, rule, in, read(r, path, in.body)) })
		}
	}
}

// withoutTrailingSlash returns r with the path of the method that it means, if that differs only by a trailing slash.
func (g *Handler) withoutTrailingSlash(r *http.Request) *http.Request {
	path := r.URL.EscapedPath()
	without, found := strings.CutSuffix(path, "/")
	serves := func(path string) bool { return slices.Contains(g.Methods.Verbs(path), r.Method) }
	if !found || serves(path) || !serves(without) {
		return r
	}
	// The client may have put an empty key into the path. A write to one item must not become a write to all of them.
	if safe := r.Method == http.MethodGet || r.Method == http.MethodHead; !safe && serves(path+"key") {
		return r
	}
	r = r.Clone(r.Context())
	r.URL.Path = strings.TrimSuffix(r.URL.Path, "/")
	r.URL.RawPath = strings.TrimSuffix(r.URL.RawPath, "/")
	return r
}

// serveMethod calls a unary method and writes its response.
func (g *Handler) serveMethod(
	w http.ResponseWriter, r *http.Request, m *dispatch.Method, rule *httprule.Rule, in received, decode func(any) error,
) {
	ctx, cookies := g.withCookies(r.Context())
	call := g.ServeWeb(ctx, dispatch.WebCall{
		Request: r, Client: in.client, Method: m, Codec: frame.JSON, Body: in.body, Decode: decode, Timeout: in.timeout,
	})
	set := dispatch.ToMetadata(call.ResponseHeader)
	dispatch.SetReturned(w.Header(), set)
	safe := r.Method == http.MethodGet || r.Method == http.MethodHead
	switch st := call.Status; {
	case st != nil && safe && rpcstatus.ReasonOf(st) == errreason.NotModified:
		g.setOwnHeaders(w.Header(), r, m, set, nil) // a cache replaces its stored Cache-Control with this one
		w.WriteHeader(http.StatusNotModified)
		return
	case st != nil:
		failAs(w, g.errorStatus(m, set, in.body, st), st)
		return
	}
	if pending := call.Pending(); pending != nil {
		body, _ := apijson.Marshal(pending)               // cannot fail: it has only an ID and a path
		w.Header().Set("Location", pending.GetLocation()) // the method may have set another before its write
		writeBody(w, http.StatusAccepted, "application/json", body)
		return
	}
	body, err := rule.AnswerBody(call.Response)
	if err != nil {
		g.Config.Logger.ErrorContext(ctx, "cannot encode response", "method", m.Name, "error", err)
		fail(w, rpcstatus.New(codes.Internal, "", nil, "internal error"))
		return
	}
	cookies.addTo(w.Header())
	g.setOwnHeaders(w.Header(), r, m, set, call.Response)
	if code := g.successStatus(m, set); code == http.StatusNoContent {
		w.WriteHeader(code)
	} else {
		writeBody(w, code, "application/json", body)
	}
}

func writeBody(w http.ResponseWriter, code int, contentType string, body []byte) {
	dispatch.SetHeaderValue(w.Header(), "Content-Type", contentType)
	dispatch.SetHeaderValue(w.Header(), "Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(code)
	_, _ = w.Write(body)
}

func (g *Handler) noRoute(w http.ResponseWriter, r *http.Request, code int) {
	path := r.URL.EscapedPath()
	verbs := g.Methods.Verbs(path)
	switch {
	case code == http.StatusBadRequest:
		fail(w, rpcstatus.New(codes.InvalidArgument, "", nil, "%q is not a valid path", r.URL.Path))
	case code == http.StatusMethodNotAllowed && len(verbs) > 0:
		notAllowed(w, r, verbs)
	default:
		hint := "see /openapi.json for the available paths"
		if g.Config.RESTDisabled {
			hint = "REST is disabled; use the Connect protocol, or the WebSocket at " + dispatch.SocketPath
		} else if without := strings.TrimRight(path, "/"); without != path && len(g.Methods.Verbs(without)) > 0 {
			hint = "try " + without + " without the trailing slash"
		}
		fail(w, rpcstatus.New(codes.NotFound, "", nil, "nothing is served at %q; %s", path, hint))
	}
}

func notAllowed(w http.ResponseWriter, r *http.Request, allowed []string) {
	list := strings.Join(allowed, ", ")
	w.Header().Set("Allow", list)
	writeStatus(w, http.StatusMethodNotAllowed,
		rpcstatus.New(codes.Unimplemented, "", nil, "%s is not served at %q; allowed methods: %s", r.Method, r.URL.EscapedPath(), list))
}

// fail writes st as an HTTP error response.
func fail(w http.ResponseWriter, st *status.Status) { failAs(w, rpcstatus.HTTPCode(st), st) }

// failAs is like fail, with the given HTTP status.
func failAs(w http.ResponseWriter, code int, st *status.Status) {
	st = rpcstatus.Complete(st)
	if st.Code() == codes.OK { // cannot happen; an error must not look like success
		st = rpcstatus.New(codes.Internal, "", nil, "internal error")
	}
	if rec := recorderOf(w); rec != nil {
		rec.Entry.SetTransaction(dispatch.TxnIDIn(st))
	}
	if after := rpcstatus.RetryAfter(st); after > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(after))
	}
	writeStatus(w, code, st)
}

// writeStatus writes a google.rpc.Status as JSON, unless the call's protocol or the application has another format. It
// ignores write errors, which mean that the client has disconnected.
func writeStatus(w http.ResponseWriter, code int, st *status.Status) {
	if c, ok := w.(*connectCall); ok {
		c.reject(st)
		return
	}
	if code == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	if app, ok := w.(*appWriter); ok && app.writeError != nil {
		app.writeError(w, code, dispatch.ErrorOf(st))
		return
	}
	body, err := protojson.Marshal(st.Proto())
	var tidied bytes.Buffer
	if err != nil || json.Compact(&tidied, body) != nil {
		tidied.Reset()
		fmt.Fprintf(&tidied, `{"code":%d,"message":"internal error"}`, codes.Internal)
		code = http.StatusInternalServerError
	}
	tidied.WriteByte('\n')
	writeBody(w, code, "application/json", tidied.Bytes())
}
