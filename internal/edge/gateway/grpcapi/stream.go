package grpcapi

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// remoteStream is a call that arrived over gRPC.
type remoteStream struct {
	grpc.ServerStream
	ctx context.Context //nolint:containedctx // the stream's Context method returns this field
	// receiveTimeout limits the wait for the request message. gRPC calls the handler as soon as the headers arrive, and
	// would otherwise wait indefinitely. It is 0 for a client stream, which can wait until its deadline.
	receiveTimeout time.Duration
	conn           *trackedConn
	// who is the client toward whose memory the messages count.
	who *dispatch.Client
	// unauthenticated is true until SetCall has named the client.
	unauthenticated bool
	// method is nil if the stream is not the call of a Method, so that only the edge's own limit applies to its messages.
	method *dispatch.Method
	// backlog is the zero value until the first message is sent.
	backlog backlog
}

// wireStream has methods of gRPC's transport that are not part of its public interface. See checkWireStream.
type wireStream interface {
	WriteStatus(*status.Status) error
	RecvCompress() string
	ReadMessageHeader([]byte) error
	Read(n int) (mem.BufferSlice, error)
}

func newRemoteStream(stream grpc.ServerStream) *remoteStream {
	ctx := stream.Context()
	// gRPC would answer a compressed request with a compressed copy of the response, which we could not count.
	if in, ok := grpc.ServerTransportStreamFromContext(ctx).(wireStream); ok && in.RecvCompress() != "" {
		_ = grpc.SetSendCompressor(ctx, encoding.Identity) // every client supports it
	}
	conn, _ := dispatch.TrackerOf(ctx).(*trackedConn)
	return &remoteStream{ServerStream: stream, ctx: ctx, conn: conn, who: conn.unauthenticated, unauthenticated: true}
}

// SetCall implements dispatch.RemoteStream.
func (s *remoteStream) SetCall(who *dispatch.Client, m *dispatch.Method) {
	s.who, s.method = who, m
	s.unauthenticated = false
}

// checkSize returns an error if a message of n bytes is too large for the call's method.
func (s *remoteStream) checkSize(n int) error {
	if s.method == nil {
		return nil
	}
	return s.method.CheckSize(s.who, n).Err()
}

// SendMsg implements grpc.ServerStream.
func (s *remoteStream) SendMsg(m any) error {
	switch m := m.(type) { // the responses in these two have passed the limits when their calls finished
	case *dispatch.RawMessage:
		return s.send(s.track(mem.SliceBuffer(*m)))
	case *frame.Raw:
		return s.send(s.track(m.Copy()))
	}
	data, err := dispatch.EncodeAny(frame.Proto, m, nil)
	if err != nil {
		return err
	}
	reservation, st := s.conn.memory.ReserveResponse(s.who, len(data))
	// A small message is always sent, unless nothing else limits the number of such messages. No rate applies without
	// credentials, and gRPC queues thousands for a stream that is not read.
	pilesUp := s.who.Untrusted() && int(s.backlog.bytes.Load())+len(data) > dispatch.SmallBytes
	if len(data) <= dispatch.SmallBytes && (s.unauthenticated || pilesUp) {
		reservation, st = s.conn.memory.Reserve(s.who.Account, admission.Cost{admission.Bytes: streamBytes})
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
		if s.who.Untrusted() {
			header, _ = s.ServerStream.Context().Value(callHeaderKey{}).(metadata.MD)
		}
		s.backlog = backlog{who: s.who, reservation: s.conn.memory.Empty(s.who.Account), stateBytes: streamBytes + headerBytes(header)}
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

// SetContext replaces the context of the call.
func (s *remoteStream) SetContext(ctx context.Context) { s.ctx = ctx }

// Context implements grpc.ServerStream.
func (s *remoteStream) Context() context.Context { return s.ctx }

// RecvMsg implements grpc.ServerStream.
func (s *remoteStream) RecvMsg(v any) error {
	if raw, ok := v.(*frame.Raw); ok {
		return s.receive(raw)
	}
	// gRPC would report a request that it cannot decode as an internal error.
	var body frame.Raw
	if err := s.receive(&body); err != nil {
		return err
	}
	if err := dispatch.ReserveRequest(s.ctx, frame.Proto, body); err != nil {
		return err
	}
	return dispatch.DecodeBody(frame.Proto, nil, body, v)
}

func (s *remoteStream) receive(r *frame.Raw) error {
	// WriteStatus is the only way to interrupt RecvMsg without a goroutine per request.
	stream, ok := grpc.ServerTransportStreamFromContext(s.ctx).(wireStream)
	until, limited := s.ctx.Deadline() // an end user's may be earlier than the one that gRPC knows
	code := codes.DeadlineExceeded     // earlier messages of a client stream may have taken effect
	if s.receiveTimeout > 0 {
		until, limited, code = time.Now().Add(s.receiveTimeout), true, codes.InvalidArgument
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
func (s *remoteStream) read(r *frame.Raw) error {
	wire, ok := grpc.ServerTransportStreamFromContext(s.ctx).(wireStream)
	if !ok || !s.who.Untrusted() {
		return s.ServerStream.RecvMsg(r)
	}
	reservation, limit := s.conn.memory.Empty(s.who.Account), s.conn.memory.MaxRequest
	defer reservation.Release()
	if name := wire.RecvCompress(); name != "" && name != encoding.Identity { // the length says nothing, so assume the worst
		if st := reservation.Grow(admission.Bytes, limit); st != nil {
			return st.Err()
		}
		if err := s.ServerStream.RecvMsg(r); err != nil {
			return err
		}
		return s.checkSize(len(*r))
	}
	inStream := s.receiveTimeout == 0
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
	case size > dispatch.SmallBytes:
		if st := reservation.Grow(admission.Bytes, dispatch.Copies*size); st != nil {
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
	*r = data.Materialize()
	return nil
}

// incomplete returns the error for a request whose stream has ended with err.
func incomplete(err error) error {
	if _, ok := status.FromError(err); ok { // the call was canceled, or has timed out
		return err
	}
	return rpcstatus.New(codes.InvalidArgument, "", nil, "the request is incomplete: %v", err).Err()
}
