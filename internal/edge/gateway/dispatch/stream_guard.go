package dispatch

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// startingBytes estimates the goroutines and the other state of a stream. Far more of them can wait than calls.
const startingBytes = 32 << 10

// guardedStream applies to each message of a stream what a unary call passes only once: the caller's credentials, the
// application's check, the budget and the visibility rules. It does so even if the method ignores its context.
type guardedStream struct {
	grpc.ServerStream
	ctx    context.Context //nolint:containedctx // the stream's Context method returns this field
	calls  *Calls
	method *Method
	client *Client
	// starting is the memory of an end user's request to a server stream, until the first response. A subscription can wait
	// long for that, but must not count for the rest of its life.
	starting admission.Reservation
}

// startingKey is the context key of a guardedStream that reserves memory for its request.
type startingKey struct{}

// guardStream calls next with a guardedStream. It must be within subscriptions.intercept, which would take the pauses of the
// budget for a slow client.
func (c *Calls) guardStream(m *Method, stream grpc.ServerStream, next grpc.StreamHandler) error {
	ctx := stream.Context()
	s := &guardedStream{ServerStream: stream, calls: c, method: m, client: ClientOf(ctx, connectionOf(ctx))}
	defer s.starting.Release()
	if s.client.Caller.EndUser && !m.Info.IsClientStream {
		s.starting = c.Memory.Empty(s.client.Account)
		if m.appliesRules { // the platform's subscriptions respond as soon as they can, but an application's may stay silent
			if st := s.starting.Grow(admission.Bytes, startingBytes); st != nil {
				return st.Err()
			}
		}
		ctx = context.WithValue(ctx, startingKey{}, s)
		setContext(stream, ctx)
	}
	ctx, stop := c.Identity.WhileValid(ctx)
	defer stop()
	s.ctx = ctx
	err := next(m.Impl, s)
	if cause := CredentialsError(ctx); cause != nil {
		return rpcstatus.New(codes.Unauthenticated, "", nil, "%s", cause).Err()
	}
	return err
}

// ReserveRequest checks the size of the request of the stream with the context ctx, and takes its memory before it is decoded.
func ReserveRequest(ctx context.Context, codec frame.Codec, body []byte) error {
	s, ok := ctx.Value(startingKey{}).(*guardedStream)
	if !ok {
		return nil
	}
	if st := s.method.CheckSize(s.client, len(body)); st != nil {
		return st.Err()
	}
	return s.starting.Grow(admission.Bytes, requestBytes(s.method, codec, body)).Err()
}

// Context implements grpc.ServerStream.
func (s *guardedStream) Context() context.Context { return s.ctx }

// SendMsg implements grpc.ServerStream. It skips a message that is itself an invisible instance.
func (s *guardedStream) SendMsg(v any) error {
	if s.client.Caller.EndUser && !s.method.appliesRules {
		m, ok := v.(proto.Message)
		if !ok {
			return ErrNoMessage
		}
		rules, response := s.calls.visibility, access.Response{Message: m.ProtoReflect().Interface()} // unwraps a Prepared
		m, hidden, err := rules.filter(s.method.Name, s.client.Caller, rules.members.Resolver(s.ctx), response)
		if err != nil || hidden {
			return err
		}
		v = m
	}
	if err := s.check(); err != nil {
		return err
	}
	s.starting.Release()
	if err := s.ServerStream.SendMsg(v); err != nil {
		budget.From(s.ctx).Charge(budget.Bytes(sizeOf(v)))
		return err
	}
	return s.pace(v) // the pause follows the message, which would otherwise be stale
}

// RecvMsg implements grpc.ServerStream.
func (s *guardedStream) RecvMsg(v any) error {
	if err := s.ServerStream.RecvMsg(v); err != nil {
		return err
	}
	if err := s.pace(v); err != nil {
		return err
	}
	s.calls.development.warnOfClosedConcern(s.ctx, s.method, v)
	return s.check()
}

// check lets a ban, or the end of the credentials, end a stream that is open.
func (s *guardedStream) check() error {
	if err := CredentialsError(s.ctx); err != nil || s.calls.hooks.check == nil {
		return err
	}
	return s.calls.hooks.check(s.client.Caller, s.method.Name)
}

// pace charges for a message, and waits as long as the caller's budget demands. A subscription then skips to the latest state.
func (s *guardedStream) pace(v any) error {
	account := budget.From(s.ctx)
	if account == (budget.Account{}) {
		return nil
	}
	return account.Pace(s.ctx, sizeOf(v))
}

// sizeOf returns the size of a stream's message in the binary encoding.
func sizeOf(v any) int {
	if p, ok := v.(*Prepared); ok { // it is measured once for all subscribers
		raw, _ := p.encoded(frame.Proto, nil)
		return len(raw)
	}
	m, _ := v.(proto.Message)
	return proto.Size(m)
}
