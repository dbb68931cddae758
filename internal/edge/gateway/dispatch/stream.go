package dispatch

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// setContext replaces the context of a call. Only the edge's own interceptors may use it, because
// it requires one of this package's stream types.
func setContext(stream grpc.ServerStream, ctx context.Context) {
	if s, ok := stream.(interface{ setContext(context.Context) }); ok {
		s.setContext(ctx)
	}
}

// remoteStream is a call that arrived over gRPC.
type remoteStream struct {
	grpc.ServerStream
	ctx context.Context //nolint:containedctx // the stream's Context method returns this field
	// ReceiveTimeout limits the wait for the request message. gRPC calls the handler as soon as the headers arrive, and
	// would otherwise wait indefinitely. It is 0 for a client stream, which can wait until its deadline.
	ReceiveTimeout time.Duration
	conn           *trackedConn
	// Who is the client toward whose memory the messages count.
	Who *Client
	// unauthenticated is true until SetClient has named the client.
	unauthenticated bool
	// method is nil if the stream is not the call of a Method, so that only the edge's own limit applies to its messages.
	method *Method
	// backlog is the zero value until the first message is sent.
	backlog backlog
}

// wireStream has methods of gRPC's transport that are not part of its public interface. See CheckGRPC.
type wireStream interface {
	WriteStatus(*status.Status) error
	RecvCompress() string
	ReadMessageHeader([]byte) error
	Read(n int) (mem.BufferSlice, error)
}

func NewRemoteStream(stream grpc.ServerStream) *remoteStream {
	ctx := stream.Context()
	// gRPC would answer a compressed request with a compressed copy of the response, which we could not count.
	if in, ok := grpc.ServerTransportStreamFromContext(ctx).(wireStream); ok && in.RecvCompress() != "" {
		_ = grpc.SetSendCompressor(ctx, encoding.Identity) // every client supports it
	}
	addr, _ := localAddr(ctx).(*layerAddr)
	return &remoteStream{ServerStream: stream, ctx: ctx, conn: addr.tracked, Who: addr.tracked.unauthenticated, unauthenticated: true}
}

// SetClient names the client of a call that may have arrived over gRPC.
func SetClient(stream grpc.ServerStream, who *Client) {
	if s, ok := stream.(*remoteStream); ok {
		s.Who = who
		s.unauthenticated = false
	}
}

// setCall is like SetClient for the admitted call of a Method.
func setCall(stream grpc.ServerStream, r *RequestCtx) {
	SetClient(stream, r.Client)
	if s, ok := stream.(*remoteStream); ok {
		s.method = r.Target
	}
}

// checkSize returns an error if a message of n bytes is too large for the call's method.
func (s *remoteStream) checkSize(n int) error {
	if s.method == nil {
		return nil
	}
	return s.method.CheckSize(s.Who, n).Err()
}

// SendMsg implements grpc.ServerStream.
func (s *remoteStream) SendMsg(m any) error {
	switch m := m.(type) { // the responses in these two have passed the limits when their calls finished
	case *RawMessage:
		return s.send(s.track(mem.SliceBuffer(*m)))
	case *frame.Raw:
		return s.send(s.track(m.Copy()))
	}
	data, err := EncodeAny(frame.Proto, m, nil)
	if err != nil {
		return err
	}
	reservation, st := s.conn.memory.reserveResponse(s.Who, len(data))
	// A small message is always sent, unless nothing else limits the number of such messages. No rate applies without
	// credentials, and gRPC queues thousands for a stream that is not read.
	pilesUp := s.Who.untrusted && int(s.backlog.bytes.Load())+len(data) > SmallBytes
	if len(data) <= SmallBytes && (s.unauthenticated || pilesUp) {
		reservation, st = s.conn.memory.Reserve(s.Who.Account, admission.Cost{admission.Bytes: streamBytes})
	}
	if st != nil {
		return st.Err()
	}
	u := s.track(mem.SliceBuffer(data))
	reservation.Release() // send can block, and must not count the message twice meanwhile
	return s.send(u)
}

// track counts a message until it is sent.
func (s *remoteStream) track(data mem.Buffer) *unsent {
	if s.backlog.who == nil {
		var header metadata.MD
		if s.Who.untrusted {
			header, _ = s.ServerStream.Context().Value(callHeaderKey{}).(metadata.MD)
		}
		s.backlog = backlog{who: s.Who, reservation: s.conn.memory.Empty(s.Who.Account), stateBytes: streamBytes + headerBytes(header)}
	}
	return s.conn.track(&s.backlog, data)
}

func (s *remoteStream) send(u *unsent) error {
	err := s.ServerStream.SendMsg(u)
	// gRPC drops a message without freeing it if the stream was reset just before.
	if err != nil || s.ServerStream.Context().Err() != nil {
		u.forget()
	}
	return err
}

func (s *remoteStream) setContext(ctx context.Context) { s.ctx = ctx }

// Context implements grpc.ServerStream.
func (s *remoteStream) Context() context.Context { return s.ctx }

// RecvMsg implements grpc.ServerStream.
func (s *remoteStream) RecvMsg(v any) error {
	if s.ctx.Value(startingKey{}) != nil {
		var body RawMessage
		if err := s.receive(&request{target: &body}); err != nil {
			return err
		}
		if err := ReserveRequest(s.ctx, frame.Proto, body); err != nil {
			return err
		}
		return DecodeBody(frame.Proto, nil, body, v)
	}
	r := &request{target: v}
	if err := s.receive(r); err != nil {
		return err
	}
	return r.decodeErr
}

func (s *remoteStream) receive(r *request) error {
	// WriteStatus is the only way to interrupt RecvMsg without a goroutine per request.
	stream, ok := grpc.ServerTransportStreamFromContext(s.ctx).(wireStream)
	until, limited := s.ctx.Deadline() // an end user's may be earlier than the one that gRPC knows
	code := codes.DeadlineExceeded     // earlier messages of a client stream may have taken effect
	if s.ReceiveTimeout > 0 {
		until, limited, code = time.Now().Add(s.ReceiveTimeout), true, codes.InvalidArgument
	}
	deadline, bounded := s.ServerStream.Context().Deadline() // gRPC itself ends the wait then
	if !ok || !limited || bounded && !deadline.After(until) {
		return s.read(r)
	}
	tooLate := func() *status.Status { return rpcstatus.New(code, "", nil, "the request did not arrive in time") }
	late := time.AfterFunc(time.Until(until), func() { _ = stream.WriteStatus(tooLate()) })
	err := s.read(r)
	if !late.Stop() {
		return tooLate().Err() // even if the message has arrived, the status was already sent
	}
	return err
}

// read reads a message. For an end user, it takes the memory as soon as the length is known, because gRPC's RecvMsg
// would buffer thousands of incomplete messages without telling us.
func (s *remoteStream) read(r *request) error {
	wire, ok := grpc.ServerTransportStreamFromContext(s.ctx).(wireStream)
	if !ok || !s.Who.untrusted {
		return s.ServerStream.RecvMsg(r)
	}
	reservation, limit := s.conn.memory.Empty(s.Who.Account), s.conn.memory.maxRequest
	defer reservation.Release()
	if name := wire.RecvCompress(); name != "" && name != encoding.Identity { // the length says nothing, so assume the worst
		if st := reservation.Grow(admission.Bytes, limit); st != nil {
			return st.Err()
		}
		if err := s.ServerStream.RecvMsg(r); err != nil {
			return err
		}
		return s.checkSize(r.size)
	}
	inStream := s.ReceiveTimeout == 0
	var prefix [5]byte // a flag for compression, and the length
	if err := wire.ReadMessageHeader(prefix[:]); err != nil {
		if inStream && errors.Is(err, io.EOF) {
			return io.EOF
		}
		return incomplete(err)
	}
	size := int(binary.BigEndian.Uint32(prefix[1:]))
	if err := s.checkSize(size); err != nil {
		return err
	}
	switch {
	case prefix[0] != 0:
		return rpcstatus.New(codes.InvalidArgument, "", nil, "the message is compressed, but grpc-encoding is missing").Err()
	case size > limit:
		return rpcstatus.TooLarge(int64(limit)).Err()
	case size > SmallBytes:
		if st := reservation.Grow(admission.Bytes, copies*size); st != nil {
			return st.Err()
		}
	}
	data, err := wire.Read(size)
	if err != nil {
		return incomplete(err)
	}
	defer data.Free()
	if !inStream { // gRPC would buffer a window of further input, uncounted, for as long as the call lasts
		switch err := wire.ReadMessageHeader(prefix[:]); {
		case err == nil:
			return rpcstatus.New(codes.InvalidArgument, "", nil, "the method takes one request, but the call has several").Err()
		case !errors.Is(err, io.EOF):
			return incomplete(err)
		}
	}
	return s.conn.codec.Unmarshal(data, r)
}

// incomplete returns the error for a request whose stream has ended with err.
func incomplete(err error) error {
	if _, ok := status.FromError(err); ok { // the call was canceled, or has timed out
		return err
	}
	return rpcstatus.New(codes.InvalidArgument, "", nil, "the request is incomplete: %v", err).Err()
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

func (s *LocalStream) setContext(ctx context.Context) { s.Ctx = ctx }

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
