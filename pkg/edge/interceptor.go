package edge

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

// longestTimeout is the longest that a client may ask for.
const longestTimeout = 24 * time.Hour

// calls runs the methods of the services, whatever way their requests come.
type calls struct {
	cfg       Config
	methods   methodTable
	faults    faults
	identity  *identity
	limit     *limiter
	watches   *watches
	proxies   proxies
	telemetry telemetry
	access    *accessLog
}

// intercept puts the interceptors around a method, the first being the outermost. All of
// them are of streams, also around methods with one request: so they run before the request
// is read. What needs the request comes behind them, see unary.
//
// A call in this process comes from HTTP, which has authenticated its client, has a slot
// and a deadline, and writes the access log.
func (c *calls) intercept(m *method) {
	inProcess := []grpc.StreamServerInterceptor{c.telemetry.intercept, c.faults.recover, c.identity.authorize, c.limit.intercept}
	overGRPC := []grpc.StreamServerInterceptor{
		c.proxies.intercept, c.telemetry.intercept, c.access.intercept, c.faults.recover, c.identity.authenticate, c.identity.authorize, c.limit.interceptClient, c.deadline,
	}
	if m.lasting {
		inProcess = []grpc.StreamServerInterceptor{c.faults.recover, c.identity.authorize, c.watches.intercept}
		overGRPC = []grpc.StreamServerInterceptor{c.proxies.intercept, c.access.intercept, c.faults.recover, c.identity.authenticate, c.identity.authorize, c.watches.intercept}
	}
	end := m.stream
	switch {
	case m.internal:
		end = func(any, grpc.ServerStream) error { return m.refuseInternal().Err() }
	case m.unary != nil:
		end = c.unary(m)
	default:
		end = chain(c.cfg.StreamInterceptors, m.info, end)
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

// unary calls a method that has one request and one answer. The interceptors around it get
// the request decoded.
func (c *calls) unary(m *method) grpc.StreamHandler {
	list := append([]grpc.UnaryServerInterceptor{c.requestOptions}, c.cfg.Interceptors...)
	if m.name == edgev1.BatchService_Batch_FullMethodName {
		list = nil // its items are requests, and it is none
	}
	return func(srv any, stream grpc.ServerStream) error {
		ctx := stream.Context()
		out, err := m.unary(srv, ctx, stream.RecvMsg, chainUnary(list))
		if err != nil {
			return err
		}
		answer, ok := out.(proto.Message)
		if !ok || !answer.ProtoReflect().IsValid() {
			return errors.New("the method returned neither an answer nor an error")
		}
		if e := entryOf(ctx); e != nil {
			e.setBytes(proto.Size(answer))
		}
		return stream.SendMsg(out)
	}
}

// chainUnary makes one interceptor of several, nil of none.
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

// recover turns panics and errors into what a client may know.
func (f faults) recover(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) (err error) {
	ctx := stream.Context()
	defer func() {
		if p := recover(); p != nil {
			err = f.panicked(ctx, info.FullMethod, p).Err()
		}
	}()
	if err = next(srv, stream); err != nil {
		return f.refusal(ctx, info.FullMethod, err).Err()
	}
	return nil
}

func (f faults) panicked(ctx context.Context, what string, p any) *status.Status {
	id := txn.NewID().String()
	f.logger.ErrorContext(ctx, "panic", "method", what, errdetail.ErrorID, id, "panic", p, "stack", string(debug.Stack()))
	return newStatus(codes.Internal, "", map[string]string{errdetail.ErrorID: id}, "internal error")
}

// deadline bounds requests over gRPC. A client that gives up at the same moment as the
// method would never learn the transaction's id, so the method gives up a little earlier.
func (c *calls) deadline(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if info.IsClientStream || info.IsServerStream {
		return next(srv, stream)
	}
	timeout := c.cfg.DefaultTimeout
	if at, ok := stream.Context().Deadline(); ok {
		left := time.Until(at)
		timeout = min(left-min(left/20, 50*time.Millisecond), longestTimeout)
	}
	ctx, cancel := context.WithTimeout(stream.Context(), timeout)
	defer cancel()
	setContext(stream, ctx)
	return next(srv, stream)
}
