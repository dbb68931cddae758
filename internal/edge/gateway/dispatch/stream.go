package dispatch

import (
	"context"
	"io"
	"net/http"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// RemoteStream is the stream of a call that has arrived over gRPC. Any other is a LocalStream.
type RemoteStream interface {
	// SetCall names the client toward whose memory the messages count, and the method whose limits apply, if there is one.
	SetCall(who *Client, m *Method)
}

// SetCall calls that method of a stream if it is a RemoteStream.
func SetCall(stream grpc.ServerStream, who *Client, m *Method) {
	if s, ok := stream.(RemoteStream); ok {
		s.SetCall(who, m)
	}
}

// setContext replaces the context of a stream, which must be one of the edge's own.
func setContext(stream grpc.ServerStream, ctx context.Context) {
	if s, ok := stream.(interface{ SetContext(context.Context) }); ok {
		s.SetContext(ctx)
	}
}

// LocalStream is a call of a streaming method within an HTTP request or on a WebSocket, except for its SendMsg
// method. It is not safe for concurrent use.
type LocalStream struct {
	*headerStream
	Ctx    context.Context //nolint:containedctx // the stream's Context method returns this field
	decode func(any) error // decodes the request
	read   bool
}

// NewLocalStream returns an in-process call of m with the incoming metadata md.
func NewLocalStream(ctx context.Context, o Origin, md metadata.MD, m *Method, decode func(any) error) *LocalStream {
	if o.peer != nil {
		ctx = peer.NewContext(ctx, &peer.Peer{Addr: o.peer})
	}
	ctx = context.WithValue(ctx, streamCodecKey{}, o.codec)
	s := &LocalStream{headerStream: &headerStream{method: m.Name}, decode: decode}
	s.Ctx = metadata.NewIncomingContext(grpc.NewContextWithServerTransportStream(ctx, s.headerStream), md)
	return s
}

// SetContext replaces the context of the stream.
func (s *LocalStream) SetContext(ctx context.Context) { s.Ctx = ctx }

// Context implements grpc.ServerStream.
func (s *LocalStream) Context() context.Context { return s.Ctx }

// SetTrailer implements grpc.ServerStream.
func (s *LocalStream) SetTrailer(metadata.MD) {}

// RecvMsg implements grpc.ServerStream.
func (s *LocalStream) RecvMsg(v any) error {
	if s.read {
		return io.EOF
	}
	s.read = true
	return s.decode(v)
}

// headerStream collects the response headers that a method sets.
type headerStream struct {
	method string

	mu     sync.Mutex
	header metadata.MD
}

var _ grpc.ServerTransportStream = (*headerStream)(nil)

// Method implements grpc.ServerTransportStream.
func (h *headerStream) Method() string { return h.method }

// SetHeader implements grpc.ServerTransportStream.
func (h *headerStream) SetHeader(md metadata.MD) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.header = metadata.Join(h.header, md)
	return nil
}

// SendHeader implements grpc.ServerTransportStream.
func (h *headerStream) SendHeader(md metadata.MD) error { return h.SetHeader(md) }

// SetTrailer implements grpc.ServerTransportStream.
func (h *headerStream) SetTrailer(metadata.MD) error { return nil }

// SetHeaders adds the headers that the method has set to an HTTP response.
func (h *headerStream) SetHeaders(to http.Header) {
	h.mu.Lock()
	defer h.mu.Unlock()
	SetReturned(to, h.header)
}

// SetReturned copies the response headers that are passed to HTTP clients.
func SetReturned(to http.Header, from metadata.MD) {
	for key, values := range from {
		if name := ReturnedHeaders[key]; name != "" && len(values) > 0 {
			if key != TxnIDKey { // a request may run several transactions
				values = values[:1]
			}
			to[name] = values
		}
	}
}
