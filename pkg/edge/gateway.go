package edge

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
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// forwarded are the request headers that reach a service as metadata.
// Authorization always does.
var forwarded = map[string]string{
	"Idempotency-Key": IdempotencyKey,
	"Traceparent":     "traceparent",
	"Tracestate":      "tracestate",
	"X-Request-Id":    "x-request-id",
	"If-Match":        IfMatchKey,
	"If-None-Match":   IfNoneMatchKey,
	"Prefer":          PreferKey,
}

// ofRequest are those of them that are about a single request, so that a batch
// or a WebSocket does not hand them down.
var ofRequest = map[string]bool{IdempotencyKey: true, IfMatchKey: true, IfNoneMatchKey: true, PreferKey: true}

// returned are the metadata of a service that reach the client as headers.
var returned = map[string]string{
	TxnIDKey:    "Rkcy-Txn-Id",
	ReplayedKey: "Idempotent-Replayed",
	// Of the instance that the request was about.
	ETagKey: "Etag",
	// Of a request with preferences.
	preferenceAppliedKey: "Preference-Applied",
	LocationKey:          "Location",
	// Of the trace that the request is part of.
	"traceparent": "Traceparent",
}

// gateway serves HTTP.
type gateway struct {
	*calls
	sockets *sockets
	serving func() bool
	openapi func() []byte // nil: nothing is described
	mux     *runtime.ServeMux
	api     http.Handler // what is neither fixed nor a WebSocket
}

// newGateway returns what serves HTTP once the methods are known.
func newGateway(c *calls, s *sockets, services []Service, document func() []byte, serving func() bool) (*gateway, error) {
	g := &gateway{calls: c, sockets: s, serving: serving, openapi: document}
	var err error
	if g.mux, err = g.newMux(); err != nil {
		return nil, err
	}
	if g.api, err = withPages(services, s.origins.crossOrigin(c.identity.authenticating(http.HandlerFunc(g.serveAPI)))); err != nil {
		return nil, err
	}
	g.api = s.origins.forThisMachine(g.api)
	if c.cfg.Wrap != nil {
		g.api = c.cfg.Wrap(g.api)
	}
	return g, nil
}

// newMux routes HTTP requests to methods, as their options google.api.http say.
func (g *gateway) newMux() (*runtime.ServeMux, error) {
	mux := runtime.NewServeMux(
		runtime.WithErrorHandler(func(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, _ *http.Request, err error) {
			fail(w, newStatus(codes.InvalidArgument, "", nil, "%s", err)) // of the path
		}),
		runtime.WithRoutingErrorHandler(func(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, code int) {
			g.bounded(w, r, func(received) { g.noRoute(w, r, code) })
		}),
		// Ids may contain any character. An escaped slash is part of one; only a
		// plain slash divides the path.
		runtime.WithUnescapingMode(runtime.UnescapingModeAllExceptReserved),
		// A form that is posted must not turn into a GET.
		runtime.WithDisablePathLengthFallback(),
		runtime.WithDisableHTTPMethodOverride(),
	)
	type route struct {
		verb string
		m    *method
		rule *httprule.Rule
	}
	routes := map[string]route{}
	var faults []error
	for _, m := range g.methods {
		for _, r := range m.rules {
			verbs := []string{r.Verb}
			if r.Verb == http.MethodGet {
				verbs = append(verbs, http.MethodHead)
			}
			for _, verb := range verbs {
				if m.info.IsClientStream {
					continue // HTTP has one request
				}
				order := r.Order() + verb
				if have, ok := routes[order]; ok {
					faults = append(faults, fmt.Errorf("%s %s is served by %s and by %s", verb, r.Path, have.m.name[1:], m.name[1:]))
				}
				routes[order] = route{verb, m, r}
			}
		}
	}
	// The router asks the last one first.
	for _, order := range slices.Backward(slices.Sorted(maps.Keys(routes))) {
		r := routes[order]
		if err := mux.HandlePath(r.verb, r.rule.Path, g.route(r.m, r.rule)); err != nil {
			faults = append(faults, fmt.Errorf("%s: path %q: %w", r.m.name[1:], r.rule.Path, err))
		}
	}
	return mux, errors.Join(faults...)
}

// route answers the requests of a rule.
func (g *gateway) route(m *method, rule *httprule.Rule) runtime.HandlerFunc {
	read := func(r *http.Request, path map[string]string, body []byte) func(any) error {
		return func(v any) error {
			in, ok := v.(proto.Message)
			if !ok {
				return errNoMessage
			}
			return rule.Read(in, httprule.Received{URL: r.URL, Path: path, Body: body, Unmarshal: unmarshalJSON}, m.mask)
		}
	}
	return func(w http.ResponseWriter, r *http.Request, path map[string]string) {
		switch {
		case m.lasting:
			g.serveWatch(w, r, m, read(r, path, nil))
		case m.info.IsServerStream:
			g.bounded(w, r, func(in received) {
				ctx, cancel := context.WithTimeout(r.Context(), in.timeout)
				defer cancel()
				g.serveLines(ctx, w, r, m, read(r, path, in.body))
			})
		default:
			g.bounded(w, r, func(in received) { g.serveMethod(w, r, m, rule, in.timeout, read(r, path, in.body)) })
		}
	}
}

// serveMethod answers with what a method returns. It does not wait for a method that ignores
// its deadline.
func (g *gateway) serveMethod(w http.ResponseWriter, r *http.Request, m *method, rule *httprule.Rule, timeout time.Duration, decode func(any) error) {
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	o := httpOrigin("http", frame.JSON, r)
	call := newLocalStream(ctx, o, metadataOf(r.Header, true), m, decode)
	done := make(chan error, 1)
	go func() { done <- m.inProcess(m.impl, call) }()
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		select {
		case err = <-done:
		case <-time.After(grace):
			fail(w, StatusOf(ctx.Err()))
			return
		}
	}
	for name, values := range call.told() {
		w.Header()[name] = values
	}
	safe := r.Method == http.MethodGet || r.Method == http.MethodHead
	switch st := status.Convert(err); {
	case err != nil && safe && reasonOf(st) == errreason.NotModified:
		w.Header().Set("Cache-Control", cachePolicy)
		w.WriteHeader(http.StatusNotModified)
		return
	case err != nil:
		fail(w, st)
		return
	}
	code, answer := http.StatusOK, call.answer
	if pending := call.pending(); pending != nil {
		code, answer = http.StatusAccepted, pending
	}
	body, err := marshalJSON(answer)
	if err == nil && code == http.StatusOK {
		body, err = rule.AnswerBody(body)
	}
	if err != nil {
		g.cfg.Logger.ErrorContext(ctx, "an answer cannot be encoded", "method", m.name, "error", err)
		fail(w, newStatus(codes.Internal, "", nil, "internal error"))
		return
	}
	if w.Header().Get("Etag") != "" {
		w.Header().Set("Cache-Control", cachePolicy)
	}
	writeBody(w, code, "application/json", body)
}

func writeBody(w http.ResponseWriter, code int, contentType string, body []byte) {
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(code)
	_, _ = w.Write(body) //nolint:gosec // JSON or protobuf, and typed as such
}

func (g *gateway) noRoute(w http.ResponseWriter, r *http.Request, code int) {
	path := r.URL.EscapedPath()
	verbs := g.methods.verbs(path)
	switch {
	case code == http.StatusBadRequest:
		fail(w, newStatus(codes.InvalidArgument, "", nil, "%q is not a valid path", r.URL.Path))
	case code == http.StatusMethodNotAllowed && len(verbs) > 0:
		notAllowed(w, r, verbs)
	default: // also a field of the path that is empty, which the gateway takes for one
		hint := "/openapi.json tells what is"
		if g.cfg.RESTDisabled {
			hint = "there are WebSockets at " + SocketPath
		} else if without := strings.TrimRight(path, "/"); without != path && len(g.methods.verbs(without)) > 0 {
			hint = without + " is, without the slash at the end"
		}
		fail(w, newStatus(codes.NotFound, "", nil, "nothing is served at %q; %s", r.URL.Path, hint))
	}
}

func notAllowed(w http.ResponseWriter, r *http.Request, allowed []string) {
	list := strings.Join(allowed, ", ")
	w.Header().Set("Allow", list)
	writeStatus(w, http.StatusMethodNotAllowed,
		newStatus(codes.Unimplemented, "", nil, "%s is not served at %q; allowed is %s", r.Method, r.URL.Path, list))
}

// fail answers with what a status maps to.
func fail(w http.ResponseWriter, st *status.Status) {
	st = complete(st)
	if st.Code() == codes.OK { // cannot happen; an error must not look like success
		st = newStatus(codes.Internal, "", nil, "internal error")
	}
	if rec := recorderOf(w); rec != nil {
		rec.entry.setTransaction(txnIDIn(st))
	}
	if after := retryAfter(st); after > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(after))
	}
	writeStatus(w, httpCode(st), st)
}

// writeStatus writes a google.rpc.Status as JSON. A client that has gone does
// not care, so write errors are left alone.
func writeStatus(w http.ResponseWriter, code int, st *status.Status) {
	body, err := protojson.Marshal(st.Proto())
	var tidied bytes.Buffer
	if err != nil || json.Compact(&tidied, body) != nil {
		tidied.Reset()
		fmt.Fprintf(&tidied, `{"code":%d,"message":"internal error"}`, codes.Internal)
		code = http.StatusInternalServerError
	}
	if code == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	tidied.WriteByte('\n')
	writeBody(w, code, "application/json", tidied.Bytes())
}
