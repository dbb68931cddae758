package gateway

import (
	"context"
	"errors"
	"slices"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnsubmit"
)

// This file calls methods in the way of gRPC: on a goroutine, with a context and a decoded request.

// prepare sets the entry points of a method.
func (c *calls) prepare(m *method) {
	c.observer.prepare(m)
	if m.unary != nil {
		m.fastPath = c.fastPathOf(m)
		m.overGRPC = func(_ any, stream grpc.ServerStream) error { return c.serveUnary(m, stream) }
		return
	}
	var around []grpc.StreamServerInterceptor
	if m.subscription {
		around = append(around, c.subscriptions.intercept)
	}
	around = append(around, c.reserveUntilStarted, c.identity.endWithCredentials, paceStream)
	if !m.appliesRules {
		around = append(around, c.filterStream)
	}
	if m.appliesRules && c.cfg.development() != nil {
		around = append(around, c.watchConcerns)
	}
	handler := m.stream
	for _, i := range slices.Backward(append(around, c.cfg.StreamInterceptors...)) {
		next := handler
		handler = func(srv any, stream grpc.ServerStream) error { return i(srv, stream, m.info, next) }
	}
	m.overGRPC = func(_ any, stream grpc.ServerStream) error {
		return c.serveStream(c.remoteConn(stream.Context()), m, stream, handler)
	}
	m.inProcess = func(_ any, stream grpc.ServerStream) error {
		return c.serveStream(enclosedConn(stream.Context()), m, stream, handler)
	}
}

// serveStream serves a call of a streaming method.
func (c *calls) serveStream(conn *ConnCtx, m *method, stream grpc.ServerStream, handler grpc.StreamHandler) error {
	r := &RequestCtx{conn: conn, method: m}
	admitted := c.enter(r)
	if len(r.ResponseHeader) > 0 {
		_ = stream.SetHeader(toMetadata(r.ResponseHeader)) // fails only if the call has ended
	}
	if admitted {
		setClient(stream, r.client)
		c.finish(r, c.callStream(r, stream, handler))
	}
	return r.Status.Err()
}

func (c *calls) callStream(r *RequestCtx, stream grpc.ServerStream, handler grpc.StreamHandler) (st *status.Status) {
	defer c.guard(r, &st)
	ctx, cancel := c.newContext(r)
	defer cancel()
	ctx = c.withLayers(ctx, r)
	setContext(stream, ctx)
	if err := handler(r.method.impl, stream); err != nil {
		return c.fail(ctx, r, err)
	}
	return nil
}

// newContext returns a context with the client, its budget, the method's name, the trace and the deadline of r.
func (c *calls) newContext(r *RequestCtx) (context.Context, context.CancelFunc) {
	ctx := c.admission.NewContext(r.client.attach(r.conn.ctx), r.client.account)
	ctx = txnctx.WithRequest(ctx, r.method.shortName, r.client.name)
	if r.conn.peer != nil {
		ctx = peer.NewContext(ctx, r.conn.peer)
	}
	if r.span != nil {
		ctx = trace.ContextWithSpan(ctx, r.span)
	}
	if r.deadline.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, r.deadline)
}

// runHandler calls the unary method of an admitted call, and finishes the call.
func (c *calls) runHandler(r *RequestCtx) { c.finish(r, c.callHandler(r)) }

func (c *calls) callHandler(r *RequestCtx) (st *status.Status) {
	defer c.guard(r, &st)
	ctx, cancel := c.newContext(r)
	defer cancel()
	ctx = c.withLayers(ctx, r)
	r.cancelWith(cancel)
	ctx = grpc.NewContextWithServerTransportStream(ctx, transportStream{r, c.memory.maxResponse})
	ctx = metadata.NewIncomingContext(ctx, r.metadata())
	if r.Submitted != nil {
		ctx = txnsubmit.WithSubmitted(ctx, r.Submitted)
	}
	around := func(ctx context.Context, in any, info *grpc.UnaryServerInfo, end grpc.UnaryHandler) (any, error) {
		return c.withOptions(ctx, r, in, func(ctx context.Context, in any) (any, error) { return c.intercept(ctx, r, in, info, end) })
	}
	out, err := r.method.unary(r.method.impl, ctx, r.decodeRequest, around)
	if err == nil && r.method.route {
		written := routeCallOf(ctx)
		r.Response = written.response
		r.routeCode = written.code
		return nil
	}
	if response, ok := out.(proto.Message); err == nil && ok && response.ProtoReflect().IsValid() {
		r.Response, err = encodeBody(r.conn.codec, response, c.cfg.Logger)
		err = r.method.responseError(err)
	} else if err == nil {
		err = r.method.responseError(errors.New("the method returned neither a response nor an error"))
	}
	if err != nil {
		return c.fail(ctx, r, err)
	}
	return nil
}

// cancelWith makes r call cancel when its caller stops waiting, or at once if it has.
func (r *RequestCtx) cancelWith(cancel context.CancelFunc) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cancel = cancel
	if r.canceled != nil {
		cancel()
	}
}

// intercept calls a method within the application's interceptors. It applies the visibility rules outside them,
// because they can replace the response.
func (c *calls) intercept(ctx context.Context, r *RequestCtx, in any, info *grpc.UnaryServerInfo, call grpc.UnaryHandler) (any, error) {
	end := func(ctx context.Context, in any) (any, error) {
		out, err := call(ctx, in)
		if err != nil {
			return out, c.checkRefusal(ctx, err)
		}
		if err := txnctx.RequestOf(ctx).CheckResponse(); err != nil {
			return nil, err
		}
		return out, nil
	}
	for _, i := range slices.Backward(c.cfg.Interceptors) {
		next := end
		end = func(ctx context.Context, in any) (any, error) { return i(ctx, in, info, next) }
	}
	out, err := end(ctx, in)
	if response, ok := out.(proto.Message); ok && err == nil {
		return c.mask(r, c.resolverOf(ctx, r), response)
	}
	return out, err
}

// decodeRequest decodes the request into v.
func (r *RequestCtx) decodeRequest(v any) error {
	if r.decode != nil {
		return r.decode(v)
	}
	return decodeBody(r.conn.codec, r.method, r.Body, v)
}
