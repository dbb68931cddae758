package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// asMethod returns the handler of a route as the implementation of the method with the given name.
func asMethod(name string, handler http.Handler) grpc.MethodHandler {
	info := &grpc.UnaryServerInfo{Server: handler, FullMethod: name}
	call := func(ctx context.Context, _ any) (any, error) {
		c := dispatch.RouteCallOf(ctx)
		c.Reset() // an interceptor may call the handler again
		r := c.Request.WithContext(ctx)
		r.Body = io.NopCloser(bytes.NewReader(c.Body))
		handler.ServeHTTP(c, r)
		if c.Err != nil {
			return nil, c.Err
		}
		return &emptypb.Empty{}, nil
	}
	return func(_ any, ctx context.Context, _ func(any) error, around grpc.UnaryServerInterceptor) (any, error) {
		return around(ctx, &emptypb.Empty{}, info, call)
	}
}

// serveRoute calls a route that is not public with a request that bounded has admitted.
func (g *Handler) serveRoute(w http.ResponseWriter, r *http.Request, m *dispatch.Method, in received) {
	// The handler may outlast this function, so it must not share the headers of w.
	c := &dispatch.RouteCall{Request: r, Body: in.body, Preset: w.Header().Clone(), MaxResponse: g.Memory.MaxResponse}
	ctx, cancel := context.WithTimeout(context.WithValue(r.Context(), dispatch.RouteCallKey{}, c), in.timeout)
	defer cancel()
	// The route's contract may give these headers another meaning, so only its handler gets them.
	own := *r
	own.Header = r.Header.Clone()
	for _, name := range []string{dispatch.IfMatchKey, dispatch.IfNoneMatchKey, dispatch.PreferKey} {
		own.Header.Del(name)
	}
	call := g.ServeWeb(ctx, &own, m, frame.JSON, in.body, nil) // the codec only estimates the memory of the body
	if call.Status == nil && c.ResponseHeader != nil {
		clear(w.Header())
		maps.Copy(w.Header(), c.ResponseHeader)
	}
	// An instance's version says nothing about the body that the handler has written.
	returned := slices.DeleteFunc(call.ResponseHeader, func(f dispatch.Field) bool { return f.Name == dispatch.ETagKey })
	dispatch.SetReturned(w.Header(), dispatch.ToMetadata(returned))
	if call.Status != nil {
		fail(w, call.Status)
		return
	}
	limitCaching(w.Header(), r)
	w.WriteHeader(cmp.Or(c.Code, http.StatusOK))
	if len(call.Response) > 0 {
		_, _ = w.Write(call.Response) //nolint:gosec // the application's own response
	}
}

// WriteError implements edge.WriteError.
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	ctx := r.Context()
	if c := dispatch.RouteCallOf(ctx); c != nil {
		c.Err = err
		return
	}
	mapper, ok := ctx.Value(errorMapperKey{}).(rpcstatus.Mapper)
	if !ok { // middleware, or a test that calls the handler itself
		mapper = rpcstatus.Mapper{Logger: slog.Default()}
	}
	// Nobody has been authenticated, so the client may learn only what an anonymous user would.
	st := mapper.ClientStatus(auth.WithPrincipal(ctx, auth.Principal{Kind: auth.KindAnonymous}), r.Pattern, err)
	fail(&appWriter{ResponseWriter: w, conn: w, writeError: errorWriterOf(ctx)}, st)
}

// errorMapperKey is set in the context of a public route.
type errorMapperKey struct{}
