package gateway

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// routeCall is a call of a route that is not public. Such a route runs as a unary method, so that it has the same
// caller, limits, idempotency and interceptors. To the rest of the gateway, its request and response are empty messages.
//
// A routeCall is the handler's ResponseWriter. It holds the response back, because the call can still fail after the
// handler has returned. It belongs to the handler's goroutine until the call has finished.
type routeCall struct {
	request *http.Request
	body    []byte // of the request
	// preset has the response headers that the edge and the middleware have set.
	preset      http.Header
	maxResponse int

	header   http.Header
	code     int // 0 until the handler has chosen one
	response []byte
	err      error // given to WriteError
}

type routeCallKey struct{}

// routeCallOf returns the routeCall to which ctx belongs, or nil.
func routeCallOf(ctx context.Context) *routeCall {
	c, _ := ctx.Value(routeCallKey{}).(*routeCall)
	return c
}

// asMethod returns the handler of a route as the implementation of the method with the given name.
func asMethod(name string, handler http.Handler) grpc.MethodHandler {
	info := &grpc.UnaryServerInfo{Server: handler, FullMethod: name}
	call := func(ctx context.Context, _ any) (any, error) {
		c := routeCallOf(ctx)
		c.reset() // an interceptor may call the handler again
		r := c.request.WithContext(ctx)
		r.Body = io.NopCloser(bytes.NewReader(c.body))
		handler.ServeHTTP(c, r)
		if c.err != nil {
			return nil, c.err
		}
		return &emptypb.Empty{}, nil
	}
	return func(_ any, ctx context.Context, _ func(any) error, around grpc.UnaryServerInterceptor) (any, error) {
		return around(ctx, &emptypb.Empty{}, info, call)
	}
}

// serveRoute calls a route that is not public with a request that bounded has admitted.
func (g *httpHandler) serveRoute(w http.ResponseWriter, r *http.Request, m *method, in received) {
	// The handler may outlast this function, so it must not share the headers of w.
	c := &routeCall{request: r, body: in.body, preset: w.Header().Clone(), maxResponse: g.memory.maxResponse}
	ctx, cancel := context.WithTimeout(context.WithValue(r.Context(), routeCallKey{}, c), in.timeout)
	defer cancel()
	// The route's contract may give these headers another meaning, so only its handler gets them.
	own := *r
	own.Header = r.Header.Clone()
	for _, name := range []string{IfMatchKey, IfNoneMatchKey, PreferKey} {
		own.Header.Del(name)
	}
	call := g.serveWeb(ctx, &own, m, frame.JSON, in.body, nil) // the codec only estimates the memory of the body
	if call.Status == nil && c.header != nil {
		clear(w.Header())
		maps.Copy(w.Header(), c.header)
	}
	// An instance's version says nothing about the body that the handler has written.
	returned := slices.DeleteFunc(call.ResponseHeader, func(f Field) bool { return f.Name == ETagKey })
	setReturned(w.Header(), toMetadata(returned))
	if call.Status != nil {
		fail(w, call.Status)
		return
	}
	limitCaching(w.Header(), r)
	w.WriteHeader(cmp.Or(c.code, http.StatusOK))
	if len(call.Response) > 0 {
		_, _ = w.Write(call.Response) //nolint:gosec // the application's own response
	}
}

// fingerprint returns the fingerprint of the request. The edge does not know its format, so it hashes the bytes.
// It includes the headers that give the body its meaning, or one stored write could vouch for several requests.
func (c *routeCall) fingerprint(m *method) []byte {
	r := c.request
	target := []string{r.Method, r.URL.RequestURI()}
	for _, name := range []string{"Content-Type", "Content-Encoding", IfMatchKey, IfNoneMatchKey} {
		target = append(target, strings.Join(r.Header.Values(name), ","))
	}
	sum := fingerprint(m.name, []byte(strings.Join(target, "\n")), c.body)
	return sum[:]
}

func (c *routeCall) reset() {
	c.header = c.preset.Clone()
	c.code = 0
	c.response = nil
	c.err = nil
}

// Header implements http.ResponseWriter.
func (c *routeCall) Header() http.Header { return c.header }

// WriteHeader implements http.ResponseWriter. It drops informational responses.
func (c *routeCall) WriteHeader(code int) {
	if c.code == 0 && code >= http.StatusOK {
		c.code = code
	}
}

// Write implements http.ResponseWriter.
func (c *routeCall) Write(p []byte) (int, error) {
	c.WriteHeader(http.StatusOK)
	if len(c.response) > c.maxResponse { // memory.admitResponse will refuse it, so the client never gets a part
		return 0, responseTooLarge(c.maxResponse).Err()
	}
	c.response = append(c.response, p...)
	return len(p), nil
}

// WriteError implements edge.WriteError.
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	ctx := r.Context()
	if c := routeCallOf(ctx); c != nil {
		c.err = err
		return
	}
	mapper, ok := ctx.Value(errorMapperKey{}).(errorMapper)
	if !ok { // middleware, or a test that calls the handler itself
		mapper = errorMapper{logger: slog.Default()}
	}
	// Nobody has been authenticated, so the client may learn only what an anonymous user would.
	st := mapper.clientStatus(auth.WithPrincipal(ctx, auth.Principal{Kind: auth.KindAnonymous}), r.Pattern, err)
	fail(&appWriter{ResponseWriter: w, conn: w, writeError: errorWriterOf(ctx)}, st)
}

// errorMapperKey is set in the context of a public route.
type errorMapperKey struct{}
