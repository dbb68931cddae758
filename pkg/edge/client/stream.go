package client

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// serverStream adapts a WebSocket or HTTP server stream to grpc.ClientStream, for generated stubs.
// It is not safe for concurrent use.
type serverStream struct {
	client *Client
	ctx    context.Context //nolint:containedctx // returned by Context
	t      transport
	method string

	begun bool
	parts chan []byte
	done  chan struct{}
	err   error // valid after done is closed
}

var _ grpc.ClientStream = (*serverStream)(nil)

func newServerStream(ctx context.Context, c *Client, t transport, method string) *serverStream {
	return &serverStream{client: c, ctx: ctx, t: t, method: method, parts: make(chan []byte), done: make(chan struct{})}
}

// SendMsg implements grpc.ClientStream. It sends the only request.
func (s *serverStream) SendMsg(m any) error {
	in, ok := m.(proto.Message)
	if !ok || s.begun {
		return status.Errorf(codes.Internal, "%s takes one message", s.method)
	}
	ctx, leave, err := s.client.enter(s.ctx)
	if err != nil {
		return err
	}
	s.begun = true
	go func() { // Close waits for it
		defer leave()
		defer close(s.done)
		s.err = s.t.stream(ctx, s.method, in, func(raw []byte) error {
			select {
			case s.parts <- raw:
				return nil
			case <-ctx.Done():
				return contextError(ctx)
			}
		})
		switch {
		case s.err == nil:
			s.err = io.EOF
		case s.client.life.Err() != nil:
			s.err = errClosed()
		case errors.Is(s.err, errBehind):
			s.err = status.Error(codes.ResourceExhausted, "the stream's queue overflowed; resume from the position of the last event and read faster")
		}
	}()
	return nil
}

// CloseSend implements grpc.ClientStream.
func (s *serverStream) CloseSend() error { return nil }

// RecvMsg implements grpc.ClientStream.
func (s *serverStream) RecvMsg(m any) error {
	out, ok := m.(proto.Message)
	if !ok || !s.begun {
		return status.Errorf(codes.Internal, "%s: RecvMsg requires a protobuf message and a prior SendMsg", s.method)
	}
	select {
	case raw := <-s.parts:
		return proto.Unmarshal(raw, out)
	case <-s.done:
		return s.err
	}
}

// Header implements grpc.ClientStream. It always returns nil.
func (s *serverStream) Header() (metadata.MD, error) { return nil, nil } //nolint:nilnil // as documented

// Trailer implements grpc.ClientStream.
func (s *serverStream) Trailer() metadata.MD { return nil }

// Context implements grpc.ClientStream.
func (s *serverStream) Context() context.Context { return s.ctx }
