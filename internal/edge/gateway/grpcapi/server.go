// Package grpcapi turns plain gRPC calls into calls of package dispatch, and their results into responses. It also counts the
// memory that gRPC holds for a client. It must not decide who may call a method, or what the caller may see.
package grpcapi

import (
	"context"
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// streamWorkers is the number of long-lived goroutines that handle gRPC requests. A plain call keeps its goroutine
// until the commit, so a busy edge needs hundreds.
const streamWorkers = 512

// receiveWindow is gRPC's flow-control window for one stream. A fixed window saves the pings with which gRPC would
// estimate one, at nearly every request under a light load.
const receiveWindow = 256 << 10

// readBuffer is the size of each gRPC connection's buffer. nginx opens a connection for each subscription, so the default of
// 32 KiB would be a third of a subscription's memory. Larger frames bypass the buffer.
const readBuffer = 4 << 10

// Server is the gRPC server of an edge.
type Server struct {
	*grpc.Server
	calls    *dispatch.Calls
	draining <-chan struct{}
}

// New returns a server without services. Health and reflection calls end once draining is closed.
func New(calls *dispatch.Calls, draining <-chan struct{}) (*Server, error) {
	if err := checkWireStream(); err != nil {
		return nil, err
	}
	s, cfg := &Server{calls: calls, draining: draining}, calls.Config
	options := append(slices.Clone(cfg.GRPCOptions),
		grpc.MaxConcurrentStreams(cfg.MaxStreams()),
		grpc.ForceServerCodecV2(serverCodec{frame.GRPCCodec{CodecV2: frame.NewMessageCodec()}}),
		// Long-lived goroutines avoid growing a new stack for each request. When all are busy, gRPC
		// starts a new goroutine.
		grpc.NumStreamWorkers(streamWorkers),
		grpc.StaticStreamWindowSize(receiveWindow), grpc.StaticConnWindowSize(16*receiveWindow),
		grpc.ReadBufferSize(readBuffer),
		grpc.MaxRecvMsgSize(cfg.MaxRequestBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		// Time limit for a new connection's handshake. A graceful shutdown waits for handshakes, so a client that
		// never completes one delays the shutdown by this long.
		grpc.ConnectionTimeout(min(5*time.Second, cfg.DrainTimeout/2)),
		grpc.MaxHeaderListSize(dispatch.MaxHeaderBytes),
		grpc.InTapHandle(keepHeader),
		grpc.ChainStreamInterceptor(s.endWithServer),
		grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			name, _ := grpc.MethodFromServerStream(stream)
			header, _ := metadata.FromIncomingContext(stream.Context())
			st := calls.Methods.Unknown(name, true)
			stream.SetTrailer(FailureTrailer(header, st))
			return rpcstatus.FitStatus(st).Err()
		}),
	)
	if cfg.TLS != nil {
		options = append(options, grpc.Creds(credentials.NewTLS(cfg.TLS)))
	}
	s.Server = grpc.NewServer(options...)
	return s, nil
}

// Register adds the application's services, the built-in ones, and reflection.
func (s *Server) Register(services, builtin *dispatch.Registrar) {
	s.register(services, s.serveMethod)
	s.register(builtin, s.serveBuiltin)
	reflection.Register(s.Server)
}

// register registers unary methods as streams too, so that limits apply before the request is read.
func (s *Server) register(r *dispatch.Registrar, serve func(*dispatch.Method, grpc.ServerStream) error) {
	for _, desc := range r.Services {
		streams := *desc
		streams.Methods, streams.Streams = nil, nil
		for _, m := range r.Methods {
			if !strings.HasPrefix(m.Name, "/"+desc.ServiceName+"/") {
				continue
			}
			streams.Streams = append(streams.Streams, grpc.StreamDesc{
				StreamName: m.Name[len(desc.ServiceName)+2:], ServerStreams: m.Info.IsServerStream, ClientStreams: m.Info.IsClientStream,
				Handler: func(_ any, stream grpc.ServerStream) error {
					if isBuiltin(m.Name) { // endWithServer wraps the stream
						return rpcstatus.FitError(serve(m, stream))
					}
					call := newRemoteStream(stream)
					if !m.Info.IsClientStream { // a client stream may be silent for any length of time
						call.receiveTimeout = s.calls.Config.DefaultTimeout
					}
					return rpcstatus.FitError(serve(m, call))
				},
			})
		}
		s.RegisterService(&streams, nil) // each method knows its implementation
	}
}

// checkWireStream makes a call in memory, and returns an error unless the server's stream is a wireStream. Without those methods,
// nothing would limit the memory and the time that an end user's incomplete requests take.
func checkWireStream() error {
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if _, ok := grpc.ServerTransportStreamFromContext(stream.Context()).(wireStream); !ok {
			return status.Error(codes.Unimplemented, "its streams lack WriteStatus, RecvCompress, ReadMessageHeader or Read")
		}
		return stream.SendMsg(&emptypb.Empty{})
	}))
	listener := bufconn.Listen(4 << 10)
	var serving sync.WaitGroup
	defer serving.Wait()
	defer server.Stop()
	serving.Go(func() { _ = server.Serve(listener) }) // the call fails if this does
	conn, err := grpc.NewClient("passthrough:///memory", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }))
	if err == nil {
		defer conn.Close() //nolint:errcheck // it is in memory
		err = conn.Invoke(context.Background(), "/rkcy.Probe/Probe", &emptypb.Empty{}, &emptypb.Empty{})
	}
	if err != nil {
		return fmt.Errorf("the edge cannot use google.golang.org/grpc %s; require the version in Rocketcycle's go.mod: %w",
			grpc.Version, err)
	}
	return nil
}
