// Package muxtest gives a plain gRPC service the call stream of an edge, for benchmarks and tests.
package muxtest

import (
	"context"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/mux"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const maxCalls = 1 << 16

// ServerOption returns the option that a server needs for Register.
func ServerOption() grpc.ServerOption {
	return grpc.ForceServerCodecV2(frame.GRPCCodec{CodecV2: frame.NewMessageCodec()})
}

// Register adds CallService to a plain gRPC server. The unary methods of the services that are added to the result are
// served both directly and on the stream, where each call has a goroutine, and no interceptors or limits apply.
func Register(server *grpc.Server) grpc.ServiceRegistrar {
	s := &services{server: server, methods: map[string]method{}}
	edgev1.RegisterCallServiceServer(server, s)
	return s
}

type services struct {
	edgev1.UnimplementedCallServiceServer
	server  *grpc.Server
	methods map[string]method
}

type method struct {
	impl    any
	handler grpc.MethodHandler
}

// RegisterService implements grpc.ServiceRegistrar.
func (s *services) RegisterService(desc *grpc.ServiceDesc, impl any) {
	s.server.RegisterService(desc, impl)
	for _, m := range desc.Methods {
		s.methods["/"+desc.ServiceName+"/"+m.MethodName] = method{impl, m.Handler}
	}
}

// Stream implements edgev1.CallServiceServer.
func (s *services) Stream(stream edgev1.CallService_StreamServer) error {
	base := context.WithoutCancel(stream.Context()) // the connection cancels its calls
	return mux.ServeStream(mux.Config{
		Status: withInfo, Stopping: withInfo(codes.Unavailable, "the stream has ended"),
		MaxCalls: maxCalls, Full: withInfo(codes.ResourceExhausted, "the stream has too many calls"),
		OutboxBytes: 8 << 20, WriteTimeout: time.Minute, IdleTimeout: time.Hour, Unsent: func(int) {},
		Dispatch: func(calls []mux.Arrival) {
			for _, call := range calls {
				timeout := call.Timeout
				if timeout == 0 {
					timeout = frame.MaxTimeout
				}
				ctx, cancel := context.WithTimeout(base, timeout)
				call.Work = mux.CancelFunc(cancel)
				go func() {
					defer cancel()
					call.Respond(s.run(ctx, &call.Request))
				}()
			}
		},
	}, stream, defaults.RequestBytes, maxCalls, func(any) {})
}

func (s *services) run(ctx context.Context, r *frame.Request) *frame.Response {
	m, ok := s.methods[r.Method]
	if !ok {
		return &frame.Response{Status: withInfo(codes.Unimplemented, "unknown method "+r.Method)}
	}
	md := metadata.MD{}
	for _, f := range r.Header {
		md.Append(f.Name, f.Value)
	}
	if r.Key != "" {
		md.Set("idempotency-key", r.Key)
	}
	decode := func(in any) error { return codec.UnmarshalUntrusted(r.Body, in.(proto.Message)) }
	out, err := m.handler(m.impl, metadata.NewIncomingContext(ctx, md), decode, nil)
	var body []byte
	if err == nil {
		body, err = codec.Marshal(out.(proto.Message))
	}
	if err != nil {
		return &frame.Response{Status: status.Convert(err)}
	}
	return &frame.Response{Body: body}
}

// withInfo returns a status that a client recognizes as the server's own, and not a proxy's.
func withInfo(code codes.Code, message string) *status.Status {
	st, _ := status.New(code, message).WithDetails(&errdetails.ErrorInfo{Reason: code.String()}) // fails only for the code OK
	return st
}
