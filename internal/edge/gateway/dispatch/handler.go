package dispatch

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Invoker runs the application's code for an admitted call, in the way of gRPC: on a goroutine, with a context and a
// decoded request, and within the application's interceptors.
type Invoker struct {
	server       any // see Config.Server
	runner       txn.Runner
	interceptors []grpc.UnaryServerInterceptor
	maxResponse  int
	logger       *slog.Logger

	admission   *admission.Table
	visibility  *visibility
	development *development
	failures    *failures
	warnings    *Warnings
}

func (c *Invoker) callStream(r *RequestCtx, stream grpc.ServerStream) (st *status.Status) {
	defer c.failures.guard(r, &st)
	ctx, cancel := c.NewContext(r)
	defer cancel()
	ctx = c.WithLayers(ctx, r)
	setContext(stream, ctx)
	if r.Target.appliesRules && len(r.values(RevealKey)) > 0 {
		return c.failures.fail(ctx, r, errRevealInStream())
	}
	if err := r.Target.serveStream(r.Target.Impl, stream); err != nil {
		return c.failures.fail(ctx, r, err)
	}
	return nil
}

// NewContext returns a context with the client, its budget, the method's name, the trace and the deadline of r.
func (c *Invoker) NewContext(r *RequestCtx) (context.Context, context.CancelFunc) {
	ctx := c.admission.NewContext(r.Client.attach(r.Conn.Ctx), r.Client.Account)
	ctx = txnctx.WithRequest(ctx, r.Target.ShortName, r.Client.Name)
	ctx = c.development.logConcealed(ctx, r.Target)
	if r.Conn.peer != nil {
		ctx = peer.NewContext(ctx, r.Conn.peer)
	}
	if r.span != nil {
		ctx = trace.ContextWithSpan(ctx, r.span)
	}
	if r.Deadline.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, r.Deadline)
}

// callHandler runs a wrapped call, and sets its response.
func (c *Invoker) callHandler(r *RequestCtx) (st *status.Status) {
	defer c.failures.guard(r, &st)
	ctx, cancel := c.NewContext(r)
	defer cancel()
	ctx = c.WithLayers(ctx, r)
	r.cancelWith(cancel)
	ctx = grpc.NewContextWithServerTransportStream(ctx, transportStream{r, c.maxResponse})
	ctx = metadata.NewIncomingContext(ctx, r.Metadata())
	if r.Submitted != nil {
		ctx = txnsubmit.WithSubmitted(ctx, r.Submitted)
	}
	if r.Conn.Codec == frame.JSON {
		ctx = txnsubmit.WithMemo(ctx, &r.memo)
	}
	around := func(ctx context.Context, in any, info *grpc.UnaryServerInfo, end grpc.UnaryHandler) (any, error) {
		ctx, err := c.visibility.withReveal(ctx, r, in)
		if err != nil {
			return nil, err
		}
		if g := r.Target.gen; g != nil {
			runner := g.runner
			if r.mayLease() {
				runner.leased = r.Target.leased
			}
			end = g.handler(runner.Run)
		}
		return c.withOptions(ctx, r, in, func(ctx context.Context, in any) (any, error) { return c.intercept(ctx, r, in, info, end) })
	}
	out, err := r.Target.Unary(r.Target.Impl, ctx, r.decodeRequest, around)
	if err == nil && r.Target.Route {
		written := RouteCallOf(ctx)
		r.Response = written.response
		r.RouteCode = written.Code
		return nil
	}
	if response, ok := out.(proto.Message); err == nil && ok && response.ProtoReflect().IsValid() {
		r.Response, err = c.encodeResponse(r, response)
		err = r.Target.responseError(err)
	} else if err == nil {
		err = r.Target.responseError(errors.New("the method returned neither a response nor an error"))
	}
	if err != nil {
		return c.failures.fail(ctx, r, err)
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
func (c *Invoker) intercept(ctx context.Context, r *RequestCtx, in any, info *grpc.UnaryServerInfo, call grpc.UnaryHandler) (any, error) {
	if masks := r.Target.possibleMasks(access.CallerFrom(ctx), in); masks != "" {
		ctx = txnctx.WithPossibleMasks(ctx, masks)
	}
	call, isAuthorized := c.visibility.watchAuthorized(r, call)
	end := func(ctx context.Context, in any) (any, error) {
		headers := r.headerCount()
		out, err := c.callChecked(ctx, r, in, call)
		if txnctx.RequestOf(ctx).Outcome() != nil {
			r.dropHeaders(headers)
		}
		if err != nil {
			return nil, err
		}
		return out, nil
	}
	for _, i := range slices.Backward(c.interceptors) {
		next := end
		end = func(ctx context.Context, in any) (any, error) { return i(ctx, in, info, next) }
	}
	if r.Target.masksFor(r.Client.Caller) && (access.Masks(ctx) || access.HasSecret(r.Target.Output.Descriptor())) {
		return callMasked(ctx, r.Target, in, end)
	}
	out, err := end(ctx, in)
	if response, ok := out.(proto.Message); ok && err == nil {
		return c.visibility.mask(r, c.visibility.resolverOf(ctx, r), access.Response{Message: response, Authorized: isAuthorized(response)})
	}
	return out, err
}

// decodeRequest decodes the request into v.
func (r *RequestCtx) decodeRequest(v any) error {
	if r.Decode != nil {
		return r.Decode(v)
	}
	return DecodeBody(r.Conn.Codec, r.Target, r.Body, v)
}
