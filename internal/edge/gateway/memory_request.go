package gateway

import (
	"bytes"
	"context"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// valueBytes estimates the memory of a decoded field or list element, which can have as few as two bytes on the wire.
const valueBytes = 100

// startingBytes estimates the goroutines and the other state of a stream. Far more of them can wait than calls.
const startingBytes = 32 << 10

// addRequest adds the memory that an end user's request for m will need once it is decoded. Even an empty request fails
// if that user has too many unread responses, which stops it before it has any effect.
func (h *hold) addRequest(m *method, codec frame.Codec, body []byte) *status.Status {
	if !h.who.untrusted {
		return nil
	}
	values := 0
	switch {
	case len(body) < smallBytes/valueBytes: // not worth counting
	case codec == frame.JSON:
		values = bytes.Count(body, []byte(","))
	default:
		values = countValues(m.input.Descriptor(), body, protowire.DefaultRecursionLimit)
	}
	return h.grow(copies*len(body) + valueBytes*values)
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

// holdUntilStarted is the interceptor that holds the memory of a server stream's request until its first response. A
// subscription can wait long for that, but must not count for the rest of its life.
func (c *calls) holdUntilStarted(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	ctx := stream.Context()
	if info.IsClientStream || !access.CallerFrom(ctx).EndUser {
		return next(srv, stream)
	}
	who := clientOf(ctx, connectionOf(ctx))
	s := &startingStream{ServerStream: stream, method: c.methods[info.FullMethod], held: c.memory.holdFor(who)}
	defer s.held.release()
	if s.method.appliesRules { // the platform's subscriptions respond as soon as they can, but an application's may stay silent
		if st := s.held.grow(startingBytes); st != nil {
			return st.Err()
		}
	}
	setContext(stream, context.WithValue(ctx, startingKey{}, s))
	return next(srv, s)
}

type startingStream struct {
	grpc.ServerStream
	method *method
	held   hold
}

type startingKey struct{}

// SendMsg implements grpc.ServerStream.
func (s *startingStream) SendMsg(m any) error {
	s.held.release()
	return s.ServerStream.SendMsg(m)
}

// holdRequest takes the memory for the request of the stream with the context ctx, before it is decoded.
func holdRequest(ctx context.Context, codec frame.Codec, body []byte) error {
	s, ok := ctx.Value(startingKey{}).(*startingStream)
	if !ok {
		return nil
	}
	return s.held.addRequest(s.method, codec, body).Err()
}

// readAll reads a request, and holds its memory until it is complete. A client may withhold the last byte.
func (m *memory) readAll(who *client, from io.Reader) ([]byte, error) {
	r := heldReader{from: from, held: m.holdFor(who)}
	defer r.held.release()
	return io.ReadAll(&r)
}

type heldReader struct {
	from io.Reader
	held hold
	read int
}

// Read implements io.Reader.
func (r *heldReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.read += n
	if r.read > smallBytes && r.held.who.untrusted {
		if st := r.held.grow(copies * n); st != nil {
			return 0, st.Err()
		}
	}
	return n, err
}
