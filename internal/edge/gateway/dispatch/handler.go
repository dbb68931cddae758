package dispatch

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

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
	ctx = r.Conn.withPeer(ctx)
	if r.span != nil {
		ctx = trace.ContextWithSpan(ctx, r.span)
	}
	if r.Deadline.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, r.Deadline)
}

// call takes a call that blocks through its last stages, because its response has to be rendered while its context lasts.
func (c *Invoker) call(r *RequestCtx) (st *status.Status) {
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
	run := c.callGenerated
	if r.Target.isWrapped() {
		run = c.callWrapped
	}
	out, err := run(ctx, r)
	if err == nil {
		err = c.respond(r, c.visibility.resolverOf(ctx, r), &out)
	}
	if err != nil {
		return c.failures.fail(ctx, r, err)
	}
	if r.Target.Route {
		written := RouteCallOf(ctx)
		r.Response, r.RouteCode = written.response, written.Code
	}
	return nil
}

// runnerOf returns the runner for the transaction of a generated method.
func runnerOf(r *RequestCtx) Runner {
	runner := r.Target.gen.runner
	if r.mayLease() {
		runner.leased = r.Target.leased
	}
	return runner
}

// callGenerated runs the transaction that has been planned for r.
func (c *Invoker) callGenerated(ctx context.Context, r *RequestCtx) (answer, error) {
	t := &r.transaction
	ctx, err := c.visibility.withReveal(ctx, r, t.in)
	if err != nil {
		return answer{}, err
	}
	return c.withOptions(ctx, r, t.in, func(ctx context.Context) (answer, error) {
		result, err := runnerOf(r).Run(ctx, t.request.Step)
		if err := checkResponse(ctx, err); err != nil {
			return answer{}, err
		}
		return c.answerOf(r, result), nil
	})
}

// callWrapped decodes the request, and calls the method within the application's interceptors.
func (c *Invoker) callWrapped(ctx context.Context, r *RequestCtx) (out answer, _ error) {
	around := func(ctx context.Context, in any, info *grpc.UnaryServerInfo, method grpc.UnaryHandler) (any, error) {
		ctx, err := c.visibility.withReveal(ctx, r, in)
		if err != nil {
			return nil, err
		}
		r.options.hasPassword = c.hasPassword(ctx, r.Target, in)
		settle, err := c.chargeOptionalPassword(r, r.options.hasPassword)
		if err != nil {
			return nil, err
		}
		defer settle()
		request, _ := in.(proto.Message)
		if err := r.prepare(request, nil, RouteCallOf(ctx)); err != nil {
			return nil, err
		}
		if g := r.Target.gen; g != nil {
			method = g.handler(runnerOf(r).Run)
		}
		out, err = c.withOptions(ctx, r, in, func(ctx context.Context) (answer, error) { return c.intercept(ctx, r, in, info, method) })
		return out.message, err
	}
	returned, err := r.Target.Unary(r.Target.Impl, ctx, r.decodeRequest, around)
	// A grpc.ServiceDesc that is written by hand may ignore its interceptor, or what that returns.
	if err == nil && !out.pending && (out.message == nil || returned != any(out.message)) {
		return r.Target.answerWith(returned)
	}
	return out, err
}

// answerWith returns the answer of a call of m for which the application's code has returned out, and no error.
func (m *Method) answerWith(out any) (answer, error) {
	response, ok := out.(proto.Message)
	switch {
	case ok && response.ProtoReflect().IsValid():
		return answer{message: response}, nil
	case m.Route: // its handler has written the response
		return answer{}, nil
	}
	return answer{}, m.responseError(errors.New("the method returned neither a response nor an error"))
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

// intercept calls a method within the application's interceptors. They can replace the response, so the visibility rules
// apply afterwards.
func (c *Invoker) intercept(
	ctx context.Context, r *RequestCtx, in any, info *grpc.UnaryServerInfo, call grpc.UnaryHandler,
) (answer, error) {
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
	out, err := end(ctx, in)
	if err != nil {
		return answer{}, err
	}
	a, err := r.Target.answerWith(out)
	a.authorized = a.message != nil && isAuthorized(a.message)
	return a, err
}

// decodeRequest decodes the request into v.
func (r *RequestCtx) decodeRequest(v any) error {
	if r.Decode != nil {
		return r.Decode(v)
	}
	return DecodeBody(r.Conn.Codec, r.Target, r.Body, v)
}
