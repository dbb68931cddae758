package gateway

import (
	"context"
	"errors"
	"runtime/debug"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// maxTimeout is the maximum timeout that a client may request.
const maxTimeout = 24 * time.Hour

// calls runs the services' methods for all protocols.
type calls struct {
	cfg         Config
	methods     methodTable
	errorMapper errorMapper
	identity    *identity
	limit       *limiter
	watches     *watches
	proxies     proxies
	telemetry   telemetry
	access      *accessLog
	// cutOff is closed when the server cancels the requests that are still running.
	cutOff chan struct{}
}

// intercept builds the two interceptor chains of a method, outermost first: one for gRPC clients and one for
// in-process calls from the HTTP layer. Even unary methods use stream interceptors, because these run before
// the request is read. Interceptors that need the decoded request run after them; see calls.unary.
//
// The in-process chain is shorter, because the HTTP layer has already authenticated the client, counted the
// request against the in-flight limit and set a deadline, and it writes the access log itself.
func (c *calls) intercept(m *method) {
	inProcess := []grpc.StreamServerInterceptor{c.telemetry.intercept, c.errorMapper.recover, c.identity.authorize, c.limit.intercept, c.endUserDeadline}
	overGRPC := []grpc.StreamServerInterceptor{
		c.proxies.intercept, c.telemetry.intercept, c.access.intercept, c.errorMapper.recover, c.identity.authenticate, c.identity.authorize, c.limit.interceptClient,
		c.deadline, c.endUserDeadline,
	}
	if m.lasting {
		inProcess = []grpc.StreamServerInterceptor{c.errorMapper.recover, c.identity.authorize, c.watches.intercept}
		overGRPC = []grpc.StreamServerInterceptor{c.proxies.intercept, c.access.intercept, c.errorMapper.recover, c.identity.authenticate, c.identity.authorize, c.watches.intercept}
	}
	end := m.stream
	switch {
	case m.internal:
		end = func(any, grpc.ServerStream) error { return m.internalError().Err() }
	case m.unary != nil:
		end = c.unary(m)
	default:
		own := []grpc.StreamServerInterceptor{c.identity.endWithCredentials}
		if !m.appliesRules {
			own = append(own, c.filterStream)
		}
		end = chain(append(own, c.cfg.StreamInterceptors...), m.info, end)
	}
	m.inProcess, m.overGRPC = chain(inProcess, m.info, end), chain(overGRPC, m.info, end)
}

func chain(list []grpc.StreamServerInterceptor, info *grpc.StreamServerInfo, end grpc.StreamHandler) grpc.StreamHandler {
	for _, i := range slices.Backward(list) {
		next := end
		end = func(srv any, stream grpc.ServerStream) error { return i(srv, stream, info, next) }
	}
	return end
}

// unary adapts a unary method to a stream handler, and wraps it in the interceptors that need the
// decoded request.
func (c *calls) unary(m *method) grpc.StreamHandler {
	list := []grpc.UnaryServerInterceptor{func(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		return c.requestOptions(ctx, m, in, next)
	}}
	if !m.appliesRules {
		list = append(list, c.filterResponse)
	}
	list = append(list, c.cfg.Interceptors...)
	// Each item is intercepted, but not the batch itself. An interceptor that rejected GetTime would stop all writes.
	if m.name == edgev1.BatchService_Batch_FullMethodName || m.name == edgev1.ClockService_GetTime_FullMethodName {
		list = nil
	}
	return func(srv any, stream grpc.ServerStream) error {
		ctx := stream.Context()
		out, err := m.unary(srv, ctx, stream.RecvMsg, chainUnary(list))
		if err != nil {
			return err
		}
		response, ok := out.(proto.Message)
		if !ok || !response.ProtoReflect().IsValid() {
			return errors.New("the method returned neither a response nor an error")
		}
		if e := entryOf(ctx); e != nil {
			e.setBytes(proto.Size(response))
		}
		return stream.SendMsg(out)
	}
}

// chainUnary combines interceptors into one. It returns nil for an empty list.
func chainUnary(list []grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	if len(list) == 0 {
		return nil
	}
	return func(ctx context.Context, in any, info *grpc.UnaryServerInfo, end grpc.UnaryHandler) (any, error) {
		for _, i := range slices.Backward(list) {
			next := end
			end = func(ctx context.Context, in any) (any, error) { return i(ctx, in, info, next) }
		}
		return end(ctx, in)
	}
}

// recover is the interceptor that converts panics and errors to statuses that are safe to send to a
// client.
func (f errorMapper) recover(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) (err error) {
	ctx := stream.Context()
	defer func() {
		if p := recover(); p != nil {
			err = f.panicked(ctx, info.FullMethod, p).Err()
		}
	}()
	if err = next(srv, stream); err != nil {
		return f.clientStatus(stream.Context(), info.FullMethod, err).Err() // unlike ctx, it has the principal of a gRPC call
	}
	return nil
}

func (f errorMapper) panicked(ctx context.Context, what string, p any) *status.Status {
	id := txn.NewID().String()
	f.logger.ErrorContext(ctx, "panic", "method", what, errdetail.ErrorID, id, "panic", p, "stack", string(debug.Stack()))
	return newStatus(codes.Internal, "", map[string]string{errdetail.ErrorID: id}, "internal error")
}

// beforeClient shortens a client's timeout slightly, so that the method times out first and the client still
// receives the error with the transaction ID.
func beforeClient(timeout time.Duration) time.Duration {
	return timeout - min(timeout/20, 50*time.Millisecond)
}

// deadline sets the timeout of a unary gRPC request.
func (c *calls) deadline(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if info.IsClientStream || info.IsServerStream {
		return next(srv, stream)
	}
	timeout := c.cfg.DefaultTimeout
	if at, ok := stream.Context().Deadline(); ok {
		timeout = min(beforeClient(time.Until(at)), maxTimeout)
	}
	ctx, cancel := context.WithTimeout(stream.Context(), timeout)
	defer cancel()
	setContext(stream, ctx)
	return next(srv, stream)
}
