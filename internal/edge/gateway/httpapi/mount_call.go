package httpapi

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// serveRoute calls a route with a request that boundedRaw has admitted.
func (g *Handler) serveRoute(w http.ResponseWriter, r *http.Request, m *dispatch.Method, route *dispatch.Route, in received) {
	ctx, cookies := g.withCookies(r.Context())
	r = r.WithContext(ctx)
	// The handler may outlast this function, so it must not share the headers of w.
	c := &dispatch.RouteCall{Route: route, Request: r, Body: in.body, Preset: w.Header().Clone(), MaxResponse: g.Memory.MaxResponse}
	c.SendHeader = func(returned []dispatch.Field) { g.sendRouteHeader(w, c, returned, cookies) }
	if m.Transfers {
		g.serveTransfer(w, r, m, c, in)
		return
	}
	respondToRoute(w, c, g.callRoute(ctx, m, c, in.client, in.timeout))
}

// serveTransfer is serveRoute for a route that streams its request or its response.
func (g *Handler) serveTransfer(w http.ResponseWriter, r *http.Request, m *dispatch.Method, c *dispatch.RouteCall, in received) {
	if c.Route.MaxResponseBytes > 0 && !r.ProtoAtLeast(1, 1) { // the end of the connection would be the end of the body
		fail(w, g.ErrorMapper.ClientStatus(r.Context(), m.Name, txn.Errorf(errcode.FailedPrecondition,
			"a streamed response needs HTTP/1.1 or newer%s", staffnote.New("in nginx, set proxy_http_version 1.1"))))
		return
	}
	ctx, stop := g.Identity.WhileValid(r.Context())
	defer stop()
	cfg := dispatch.TransferConfig{
		Writer: w, Rest: in.rest, Timeout: in.timeout, SlowHolders: g.slowHolders,
		Request: in.reservation, Subscription: g.Admission.Empty(in.client.Account), Draining: g.sockets.Draining.Done(),
	}
	if check, caller := g.Config.CheckCall, access.CallerFrom(ctx); check != nil {
		cfg.Check = func() error { return check(caller, m.Name) }
	}
	ctx, c.Transfer = dispatch.NewTransfer(ctx, cfg)
	call := g.callRoute(ctx, m, c, in.client, 0)
	switch sending, receiving := c.Transfer.Close(); {
	case sending && (call.Status != nil || c.Err != nil): // an interceptor may have dropped the error
		dispatch.EntryOf(r.Context()).SetEnd(call.Status.Code())
		// Only a broken connection tells the client that the response is incomplete. The deadline breaks it even if
		// middleware recovers from the panic.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Unix(1, 0))
		panic(http.ErrAbortHandler)
	case sending:
		_, _ = w.Write(call.Response)
	case receiving:
		g.respondEarly(w, r, func() { respondToRoute(w, c, call) })
	default:
		respondToRoute(w, c, call)
	}
}

func (g *Handler) callRoute(
	ctx context.Context, m *dispatch.Method, c *dispatch.RouteCall, client *dispatch.Client, timeout time.Duration,
) *dispatch.RequestCtx {
	// The route's contract may give these headers another meaning, so only its handler gets them.
	own := *c.Request
	own.Header = own.Header.Clone()
	for _, name := range []string{dispatch.IfMatchKey, dispatch.IfNoneMatchKey, dispatch.PreferKey} {
		own.Header.Del(name)
	}
	ctx = context.WithValue(ctx, dispatch.RouteCallKey{}, c)
	// The codec only estimates the memory of the body.
	return g.ServeWeb(ctx, dispatch.WebCall{Request: &own, Client: client, Method: m, Codec: frame.JSON, Body: c.Body, Timeout: timeout})
}

// respondToRoute sends the whole response of a finished call.
func respondToRoute(w http.ResponseWriter, c *dispatch.RouteCall, call *dispatch.RequestCtx) {
	if call.Status != nil {
		setReturned(w.Header(), call.ResponseHeader)
		fail(w, call.Status)
		return
	}
	c.SendHeader(call.ResponseHeader)
	if len(call.Response) > 0 {
		_, _ = w.Write(call.Response)
	}
}

func (g *Handler) sendRouteHeader(w http.ResponseWriter, c *dispatch.RouteCall, returned []dispatch.Field, cookies *cookies) {
	h := w.Header()
	if c.ResponseHeader != nil { // otherwise an interceptor has responded in the handler's place
		closes := h.Get("Connection") == "close"
		clear(h)
		for name, values := range c.ResponseHeader {
			if usual := http.CanonicalHeaderKey(name); usual == "Cache-Control" || usual == "Set-Cookie" {
				name = usual // limitCaching must find it in any spelling
			}
			h[name] = append(h[name], values...)
		}
		if closes {
			h.Set("Connection", "close")
		}
	}
	setReturned(h, returned)
	if c.Code < http.StatusBadRequest {
		cookies.addTo(h)
	}
	g.limitCaching(h, c.Request)
	w.WriteHeader(cmp.Or(c.Code, http.StatusOK))
}

// setReturned adds the headers that the edge has set for the call of a route.
func setReturned(h http.Header, returned []dispatch.Field) {
	// An instance's version says nothing about the body that the handler has written.
	returned = slices.DeleteFunc(returned, func(f dispatch.Field) bool { return f.Name == dispatch.ETagKey })
	dispatch.SetReturned(h, dispatch.ToMetadata(returned))
}

// WriteError implements edge.WriteError.
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	ctx := r.Context()
	if c := dispatch.RouteCallOf(ctx); c != nil {
		c.Err = cmp.Or(c.Err, err)
		return
	}
	// This is middleware, or a test that calls the handler itself. Nobody has been authenticated, so the client may learn
	// only what an anonymous user would.
	mapper := rpcstatus.Mapper{Logger: slog.Default()}
	st := mapper.ClientStatus(auth.WithPrincipal(ctx, auth.Principal{Kind: auth.KindAnonymous}), r.Pattern, err)
	fail(&appWriter{ResponseWriter: w, conn: w, writeError: errorWriterOf(ctx)}, st)
}
