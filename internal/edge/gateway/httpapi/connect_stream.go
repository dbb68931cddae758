package httpapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// connectStreams is a connect.Interceptor that serves server streams itself. A regular handler would be called
// only after connect-go has read the request, but a subscription must be admitted first.
type connectStreams struct{ server *connectServer }

// WrapUnary implements connect.Interceptor.
func (connectStreams) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc { return next }

// WrapStreamingClient implements connect.Interceptor.
func (connectStreams) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler implements connect.Interceptor.
func (i connectStreams) WrapStreamingHandler(connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return i.server.stream
}

// stream calls a server-streaming method.
func (s *connectServer) stream(ctx context.Context, conn connect.StreamingHandlerConn) error {
	c := connectCallOf(ctx)
	out := &connectStream{server: s, call: c, conn: conn, control: http.NewResponseController(c), unread: c.method.Subscription}
	out.LocalStream = c.newStream(ctx, out.receive)
	c.Header().Set("X-Accel-Buffering", "no") // stop proxies from buffering the stream
	// A stream can be silent for a long time, so only sends have a deadline.
	_ = out.control.SetWriteDeadline(time.Time{})
	defer out.setWriteDeadline() // limits the writes that connect-go and net/http make after we return
	err := s.web.Stream(dispatch.EnclosedConn(out.Context()), c.method, out)
	if !c.wroteHeader {
		out.SetHeaders(c.Header())
	}
	if err != nil {
		return c.failure(rpcstatus.Of(err))
	}
	return nil
}

// connectStream is a server stream of a connectServer. Only the stream's handler uses it.
type connectStream struct {
	*dispatch.LocalStream
	server  *connectServer
	call    *connectCall
	conn    connect.StreamingHandlerConn
	control *http.ResponseController
	unread  bool // the request body has not been read yet
}

// readBody reads the request body of a subscription, unless it was already read. The server's read timeout applies.
func (s *connectStream) readBody() error {
	if !s.unread {
		return nil
	}
	s.unread = false
	// Interrupt the read if the subscription ends, so that a client that withholds the body cannot delay a drain.
	interrupted := make(chan struct{})
	stop := context.AfterFunc(s.Ctx, func() {
		defer close(interrupted)
		_ = s.control.SetReadDeadline(time.Now())
	})
	r := s.call.request
	body, _, st := s.server.web.readBody(s.call, r, dispatch.ClientOf(r.Context(), r.RemoteAddr), 0)
	stopped := stop()
	if !stopped {
		<-interrupted
	}
	// net/http cancels the context when a read fails. The read's error is then the more useful one.
	if st != nil && (stopped || s.call.request.Context().Err() != nil) {
		return st.Err()
	}
	if !stopped {
		return s.Ctx.Err()
	}
	_ = s.control.SetReadDeadline(time.Time{})
	s.call.body.Reset(body)
	return nil
}

// receive decodes the request, which must be a single message, into v.
func (s *connectStream) receive(v any) error {
	if err := s.readBody(); err != nil {
		return err
	}
	var in connectRequest
	err := s.conn.Receive(&in)
	switch {
	case connect.CodeOf(err) == connect.CodeResourceExhausted:
		return rpcstatus.TooLarge(int64(s.server.web.Config.MaxRequestBytes)).Err()
	case err != nil && !errors.Is(err, io.EOF):
		return rpcstatus.New(codes.InvalidArgument, "", nil, "the request is malformed: %v", errors.Unwrap(err)).Err()
	case err != nil || s.call.body.Len() > 0:
		return rpcstatus.New(codes.InvalidArgument, "", nil, "the request must consist of exactly one message").Err()
	}
	if err := dispatch.ReserveRequest(s.Ctx, in.codec, in.body); err != nil {
		return err
	}
	return s.server.decode(s.call.method, &in, v)
}

// SendHeader implements grpc.ServerStream.
func (s *connectStream) SendHeader(md metadata.MD) error {
	if err := s.SetHeader(md); err != nil {
		return err
	}
	return s.send(nil)
}

// SendMsg implements grpc.ServerStream.
func (s *connectStream) SendMsg(m any) error {
	if err := s.Ctx.Err(); err != nil {
		return err
	}
	return s.server.web.Memory.Send(s.Ctx, s.call.codec(), m, func(data []byte) error {
		return s.send(&connectResponse{(*dispatch.RawMessage)(&data)})
	})
}

// send sends the response headers, unless they were already sent, and then m, unless it is nil.
func (s *connectStream) send(m any) error {
	if !s.call.wroteHeader {
		if err := s.readBody(); err != nil { // over HTTP/1.1, net/http discards the body once the response starts
			return err
		}
		s.SetHeaders(s.call.Header())
	}
	s.setWriteDeadline()
	err := s.conn.Send(m)
	if s.call.writeErr != nil {
		return rpcstatus.New(codes.Canceled, "", nil, "the client has disconnected or stopped reading").Err()
	}
	_ = s.control.SetWriteDeadline(time.Time{})
	return err
}

// setWriteDeadline sets the write deadline that disconnects a slow reader.
func (s *connectStream) setWriteDeadline() {
	_ = s.control.SetWriteDeadline(time.Now().Add(s.server.web.Config.SlowReader))
}
