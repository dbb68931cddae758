package dispatch

import (
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// paceStream is the interceptor that charges for the messages of a stream. It must be within subscriptions.intercept, which
// would take its pauses for a slow client.
func paceStream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if account := budget.From(stream.Context()); account != (budget.Account{}) {
		stream = &pacedStream{stream, account}
	}
	return next(srv, stream)
}

// pacedStream carries messages no faster than its caller's budget allows. A subscription skips to the latest state
// after a pause.
type pacedStream struct {
	grpc.ServerStream
	account budget.Account
}

// SendMsg implements grpc.ServerStream. The pause follows the message, which would otherwise be stale.
func (s *pacedStream) SendMsg(m any) error {
	err := s.ServerStream.SendMsg(m)
	if err != nil {
		s.account.Charge(budget.Bytes(sizeOf(m)))
		return err
	}
	return s.account.Pace(s.Context(), sizeOf(m))
}

// RecvMsg implements grpc.ServerStream.
func (s *pacedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.account.Pace(s.Context(), sizeOf(m))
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
