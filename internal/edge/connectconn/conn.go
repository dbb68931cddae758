// Package connectconn sends the calls of generated gRPC stubs through a connect-go client, so that one test
// can cover gRPC, Connect and gRPC-Web.
//
// The package must not depend on the server's implementation of these protocols.
package connectconn

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"syscall"

	"connectrpc.com/connect"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/anypb"
)

// Conn is a grpc.ClientConnInterface for unary and server-streaming methods. It sends the outgoing metadata of a
// call's context as headers. The only supported call option is grpc.Header, for unary methods.
type Conn struct {
	// Client sends the requests.
	Client *http.Client
	// URL is the server's base URL.
	URL string
	// Metadata is sent with every call.
	Metadata metadata.MD
	// Options select the protocol and the encoding. The default is Connect with binary messages.
	Options []connect.ClientOption
}

var _ grpc.ClientConnInterface = Conn{}

type client = connect.Client[dynamicpb.Message, dynamicpb.Message]

// prepare returns a client for a method, configured as generated code would, and the request for it.
func (c Conn) prepare(ctx context.Context, method string, args any) (*client, *connect.Request[dynamicpb.Message], error) {
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(
		strings.TrimPrefix(method, "/"), "/", ".")))
	described, ok := d.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, nil, status.Errorf(codes.Unimplemented, "this program has no method %s", method)
	}
	request := connect.NewRequest(dynamicpb.NewMessage(described.Input()))
	if err := convert(args, request.Msg); err != nil {
		return nil, nil, err
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	for name, values := range metadata.Join(c.Metadata, md) {
		request.Header()[http.CanonicalHeaderKey(name)] = values
	}
	options, _ := described.Options().(*descriptorpb.MethodOptions)
	return connect.NewClient[dynamicpb.Message, dynamicpb.Message](c.Client, c.URL+method,
		connect.WithIdempotency(connect.IdempotencyLevel(options.GetIdempotencyLevel())),
		connect.WithResponseInitializer(func(_ connect.Spec, v any) error {
			if out, ok := v.(*dynamicpb.Message); ok {
				*out = *dynamicpb.NewMessage(described.Output())
			}
			return nil
		}),
		connect.WithClientOptions(c.Options...)), request, nil
}

// Invoke implements grpc.ClientConnInterface.
func (c Conn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	stub, request, err := c.prepare(ctx, method, args)
	if err != nil {
		return err
	}
	response, err := stub.CallUnary(ctx, request)
	var header http.Header
	if failure, ok := errors.AsType[*connect.Error](err); ok {
		header = failure.Meta()
	} else if err == nil {
		header = response.Header()
	}
	for _, o := range opts {
		if h, ok := o.(grpc.HeaderCallOption); ok {
			*h.HeaderAddr = metadataOf(header)
		}
	}
	if err != nil {
		return StatusError(err)
	}
	return convert(response.Msg, reply)
}

// NewStream implements grpc.ClientConnInterface.
func (c Conn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	if desc.ClientStreams {
		return nil, status.Errorf(codes.Unimplemented, "%s is a client stream; call it over gRPC", method)
	}
	return &stream{conn: c, ctx: ctx, method: method}, nil
}

// stream is a server stream. SendMsg starts the call, so it must be called first.
type stream struct {
	conn      Conn
	ctx       context.Context //nolint:containedctx // the stream's Context method returns this field
	method    string
	responses *connect.ServerStreamForClient[dynamicpb.Message]
}

func (s *stream) SendMsg(args any) error {
	stub, request, err := s.conn.prepare(s.ctx, s.method, args)
	if err != nil {
		return err
	}
	s.responses, err = stub.CallServerStream(s.ctx, request)
	return StatusError(err)
}

func (s *stream) RecvMsg(reply any) error {
	if s.responses.Receive() {
		return convert(s.responses.Msg(), reply)
	}
	_ = s.responses.Close() // the stream has already ended
	return cmp.Or(StatusError(s.responses.Err()), io.EOF)
}

func (s *stream) Header() (metadata.MD, error) { return metadataOf(s.responses.ResponseHeader()), nil }
func (s *stream) Trailer() metadata.MD         { return metadataOf(s.responses.ResponseTrailer()) }
func (s *stream) CloseSend() error             { return nil }
func (s *stream) Context() context.Context     { return s.ctx }

// convert copies a message between its generated and its dynamic type.
func convert(from, to any) error {
	source, ok := from.(proto.Message)
	target, too := to.(proto.Message)
	if !ok || !too {
		return status.Errorf(codes.Internal, "%T and %T must both be protobuf messages", from, to)
	}
	raw, err := proto.Marshal(source)
	if err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	return proto.Unmarshal(raw, target)
}

func metadataOf(h http.Header) metadata.MD {
	md := metadata.MD{}
	for name, values := range h {
		md.Set(name, values...)
	}
	return md
}

// StatusError converts an error of connect-go to a gRPC status error with the same details.
func StatusError(err error) error {
	failure, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return err
	}
	st := &spb.Status{Code: int32(failure.Code()), Message: failure.Message()}
	// connect-go assumes that a broken connection means a caller that has left, even if it is itself the caller.
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		st.Code = int32(codes.Unavailable)
	}
	for _, d := range failure.Details() {
		st.Details = append(st.Details, &anypb.Any{TypeUrl: "type.googleapis.com/" + d.Type(), Value: d.Bytes()})
	}
	return status.ErrorProto(st)
}
