package tunnel

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"runtime/debug"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// windowBytes is the fixed flow-control window. To size it dynamically, gRPC would send a ping
	// with nearly every call.
	windowBytes = 1 << 20
	// streamWorkers is the number of goroutines reused for calls, which avoids growing a new stack
	// each time.
	streamWorkers = 64
)

// Read is a request for committed instances. See processor.Read for the fields.
type Read struct {
	Concern string
	Keys    []string
}

// Answer is the result for one key: either an instance or an error. The instance has version 0 if
// it does not exist.
type Answer struct {
	Instance *rkcyv1.Instance
	Err      error
}

// Handler serves requests from other nodes. Its methods are called concurrently.
type Handler interface {
	// Read returns one Answer per key, in order. It must not forward the request to another node.
	Read(ctx context.Context, r Read) ([]Answer, error)
	// Submit processes first visits or relayed messages. Once they are committed, it returns the serialized responses
	// for the edge. refused[i] is true if record i was not accepted and never will be.
	Submit(ctx context.Context, in *edgev1.TunnelSubmitRequest) (answers [][]byte, refused []bool, err error)
}

// Server serves calls from other nodes.
type Server struct {
	edgev1.UnimplementedTunnelServiceServer
	cfg      Config
	handler  Handler
	listener net.Listener
	grpc     *grpc.Server
	inFlight atomic.Int64
}

// chunkBytes is the target size of one message. Larger responses and batches are split.
const chunkBytes = 512 << 10

// maxRequestBytes limits the size of a request. It fits 1,000 keys of 512 bytes plus overhead.
const maxRequestBytes = 1 << 20

// Listen opens the listener and returns a server. Call Run to start serving. h is nil outside a platform.
func Listen(cfg Config, h Handler) (*Server, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	id, err := cfg.identity()
	if err != nil {
		return nil, err
	}
	creds := insecure.NewCredentials()
	if id != nil {
		creds = grpccredentials.NewTLS(id.server())
	}
	l, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "tunnel: cannot listen on %s: %w", cfg.Listen, err)
	}
	s := &Server{cfg: cfg, handler: h, listener: l}
	s.grpc = grpc.NewServer(grpc.Creds(creds), grpc.ForceServerCodecV2(frame.NewMessageCodec()),
		grpc.MaxRecvMsgSize(maxRequestBytes), grpc.MaxSendMsgSize(math.MaxInt32), grpc.MaxHeaderListSize(64<<10),
		grpc.MaxConcurrentStreams(uint32(min(cfg.MaxInFlight, math.MaxInt32))),
		grpc.StaticStreamWindowSize(windowBytes), grpc.StaticConnWindowSize(windowBytes), grpc.NumStreamWorkers(streamWorkers),
		grpc.ConnectionTimeout(5*time.Second),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: keepaliveTime / 2, PermitWithoutStream: true}),
		grpc.StreamInterceptor(s.intercept),
	)
	if h != nil {
		edgev1.RegisterTunnelServiceServer(s.grpc, s)
	}
	return s, nil
}

// Addr returns the listener's address.
func (s *Server) Addr() string { return s.listener.Addr().String() }

// Run serves until ctx is done, and then waits up to Config.Drain for calls in flight. It must be
// called only once.
func (s *Server) Run(ctx context.Context) error {
	ended := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		select {
		case <-ctx.Done():
		case <-ended:
		}
		late := time.AfterFunc(s.cfg.Drain, s.grpc.Stop)
		defer late.Stop()
		s.grpc.GracefulStop()
	}()
	err := s.grpc.Serve(s.listener)
	close(ended)
	<-stopped
	if err != nil && ctx.Err() == nil && !errors.Is(err, grpc.ErrServerStopped) {
		return fmt.Errorf("tunnel: %w", err)
	}
	return nil
}

// Close releases a server on which Run was not called.
func (s *Server) Close() { s.grpc.Stop(); _ = s.listener.Close() }

// intercept enforces MaxInFlight, recovers from panics, and converts errors to gRPC statuses.
func (s *Server) intercept(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) (err error) {
	if info.FullMethod == applicationMethod { // the gateway has its own limits, so clients cannot use up the platform's
		return next(srv, stream)
	}
	if n := s.inFlight.Add(1); n > int64(s.cfg.MaxInFlight) {
		s.inFlight.Add(-1)
		return status.Errorf(codes.ResourceExhausted, "this node has reached its limit of %d calls in flight", s.cfg.MaxInFlight)
	}
	defer s.inFlight.Add(-1)
	defer func() {
		if p := recover(); p != nil {
			s.cfg.Logger.Error("panic", "method", info.FullMethod, "panic", p, "stack", string(debug.Stack()))
			err = status.Error(codes.Internal, "internal error")
		}
	}()
	if err := next(srv, stream); err != nil {
		if _, ok := errors.AsType[*txn.Error](err); ok { // the calling edge passes the error on to its client
			told, id := txnstate.Redact(err)
			if id != "" {
				s.cfg.Logger.Error("a call failed", "method", info.FullMethod, errdetail.ErrorID, id, "error", err)
			}
			err = told
		}
		return rpcstatus.Of(err).Err()
	}
	return nil
}

// Read implements edgev1.TunnelServiceServer.
func (s *Server) Read(in *edgev1.TunnelReadRequest, stream grpc.ServerStreamingServer[edgev1.TunnelReadResponse]) error {
	r := Read{Concern: in.GetConcern(), Keys: in.GetKeys()}
	// Time out slightly before the caller does, so that it gets a response and does not back off
	// from this node.
	ctx := stream.Context()
	if at, ok := ctx.Deadline(); ok {
		early, cancel := context.WithDeadline(ctx, at.Add(-min(time.Until(at)/10, 50*time.Millisecond)))
		defer cancel()
		ctx = early
	}
	answers, err := s.handler.Read(ctx, r)
	if err != nil {
		return err
	}
	if len(answers) != len(r.Keys) {
		return txn.Errorf(errcode.Internal, "the handler returned %d results for %d keys", len(answers), len(r.Keys))
	}
	out, size := &edgev1.TunnelReadResponse{}, 0
	for i, a := range answers {
		t := &edgev1.TunnelReadResult{Index: uint32(i)} // the value is at most 1,000
		if a.Err != nil {
			t.Error = txnstate.ErrorToProto(txn.AsError(a.Err))
		} else {
			// Copy only the value and version. The instance is shared with other readers and has
			// further fields.
			t.Instance = &rkcyv1.Instance{Value: a.Instance.GetValue(), Version: a.Instance.GetVersion()}
			size += len(a.Instance.GetValue())
		}
		out.Results = append(out.Results, t)
		if size >= chunkBytes || i == len(answers)-1 {
			if err := stream.Send(out); err != nil {
				return err
			}
			out, size = &edgev1.TunnelReadResponse{}, 0
		}
	}
	return nil
}

// Submit implements edgev1.TunnelServiceServer.
func (s *Server) Submit(in *edgev1.TunnelSubmitRequest, stream grpc.ServerStreamingServer[edgev1.TunnelSubmitResponse]) error {
	answers, refused, err := s.handler.Submit(stream.Context(), in)
	if err != nil {
		return err
	}
	out, size := &edgev1.TunnelSubmitResponse{Rejected: refused}, 0
	for _, a := range answers {
		size += len(a)
		if size > chunkBytes && len(out.GetResponses()) > 0 {
			if err := stream.Send(out); err != nil {
				return err
			}
			out, size = &edgev1.TunnelSubmitResponse{}, len(a)
		}
		out.Responses = append(out.Responses, a)
	}
	return stream.Send(out)
}
