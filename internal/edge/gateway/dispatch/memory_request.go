package dispatch

import (
	"bytes"
	"context"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// valueBytes estimates the memory of a decoded field or list element, which can have as few as two bytes on the wire.
const valueBytes = 100

// startingBytes estimates the goroutines and the other state of a stream. Far more of them can wait than calls.
const startingBytes = 32 << 10

// requestBytes estimates the memory that a request for m will need once it is decoded. It is never 0, so that even an
// empty request is refused, before it has any effect, if its end user has too many unread responses.
func requestBytes(m *Method, codec frame.Codec, body []byte) int {
	values := 0
	switch {
	case len(body) < SmallBytes/valueBytes: // not worth counting
	case codec == frame.JSON:
		values = bytes.Count(body, []byte(","))
	default:
		values = countValues(m.Input.Descriptor(), body, protowire.DefaultRecursionLimit)
	}
	return copies*len(body) + valueBytes*(values+1)
}

// countValues counts the fields of an encoded message, to the given depth, as far as they can be decoded.
func countValues(md protoreflect.MessageDescriptor, data []byte, depth int) (count int) {
	for ; len(data) > 0 && depth > 0; count++ {
		number, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			break
		}
		if fd := md.Fields().ByNumber(number); fd != nil && fd.Message() != nil && kind == protowire.BytesType {
			_, _, tag := protowire.ConsumeTag(data)
			nested, _ := protowire.ConsumeBytes(data[tag:])
			count += countValues(fd.Message(), nested, depth-1)
		}
		data = data[size:]
	}
	return count
}

// reserveUntilStarted is the interceptor that reserves the memory of a server stream's request until its first response. A
// subscription can wait long for that, but must not count for the rest of its life.
func (m *Memory) reserveUntilStarted(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	ctx := stream.Context()
	if info.IsClientStream || !access.CallerFrom(ctx).EndUser {
		return next(srv, stream)
	}
	who := ClientOf(ctx, connectionOf(ctx))
	s := &startingStream{ServerStream: stream, who: who, method: m.methods[info.FullMethod], reservation: m.Empty(who.Account)}
	defer s.reservation.Release()
	if s.method.appliesRules { // the platform's subscriptions respond as soon as they can, but an application's may stay silent
		if st := s.reservation.Grow(admission.Bytes, startingBytes); st != nil {
			return st.Err()
		}
	}
	setContext(stream, context.WithValue(ctx, startingKey{}, s))
	return next(srv, s)
}

type startingStream struct {
	grpc.ServerStream
	who         *Client
	method      *Method
	reservation admission.Reservation
}

type startingKey struct{}

// SendMsg implements grpc.ServerStream.
func (s *startingStream) SendMsg(m any) error {
	s.reservation.Release()
	return s.ServerStream.SendMsg(m)
}

// ReserveRequest checks the size of the request of the stream with the context ctx, and takes its memory before it is decoded.
func ReserveRequest(ctx context.Context, codec frame.Codec, body []byte) error {
	s, ok := ctx.Value(startingKey{}).(*startingStream)
	if !ok {
		return nil
	}
	if st := s.method.CheckSize(s.who, len(body)); st != nil {
		return st.Err()
	}
	return s.reservation.Grow(admission.Bytes, requestBytes(s.method, codec, body)).Err()
}

// ReadAll reads a request. For an end user, who may withhold the last byte, it reserves the memory until then.
func (m *Memory) ReadAll(who *Client, from io.Reader) ([]byte, error) {
	if !who.untrusted {
		return io.ReadAll(from)
	}
	r := reservingReader{from: from, reservation: m.Empty(who.Account)}
	defer r.reservation.Release()
	return io.ReadAll(&r)
}

type reservingReader struct {
	from        io.Reader
	reservation admission.Reservation
	read        int
}

// Read implements io.Reader.
func (r *reservingReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.read += n
	if r.read > SmallBytes {
		if st := r.reservation.Resize(admission.Bytes, copies*r.read); st != nil {
			return 0, st.Err()
		}
	}
	return n, err
}
