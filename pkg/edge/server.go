package edge

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Server serves services over gRPC, HTTP and WebSockets. Its methods are safe for concurrent use.
type Server struct {
	cfg     Config
	gateway *gateway.Gateway
	started atomic.Bool
	ready   chan struct{}

	mu       sync.Mutex
	httpAddr string
	grpcAddr string
}

// New returns a server for the given services. It starts goroutines, so the caller must call Run or
// Close.
func New(cfg Config, services ...Service) (*Server, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	encryption, err := cfg.TLS.load(cfg.Logger)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	rules, err := access.NewRules(cfg.Concerns...)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	list := make([]gateway.Service, len(services))
	for i, service := range services {
		list[i] = gateway.Service(service)
	}
	g, err := gateway.New(cfg.gateway(encryption, rules), list...)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	return &Server{cfg: cfg, gateway: g, ready: make(chan struct{})}, nil
}

// Run listens and serves until ctx ends, and then drains: it reports not serving, stops accepting
// requests after DrainDelay, and waits up to DrainTimeout for running requests. It returns nil
// after a clean drain, and an error if a listener failed or requests were aborted. Run may be
// called only once.
func (s *Server) Run(ctx context.Context) error {
	if !s.started.CompareAndSwap(false, true) {
		return errors.New("edge: Run was already called")
	}
	defer s.Close()
	var listen net.ListenConfig
	httpListener, err := listen.Listen(ctx, "tcp", s.cfg.HTTPAddr)
	if err != nil {
		return cannotListen("HTTP", err)
	}
	grpcListener, err := listen.Listen(ctx, "tcp", s.cfg.GRPCAddr)
	if err != nil {
		return errors.Join(cannotListen("gRPC", err), httpListener.Close())
	}
	s.mu.Lock()
	s.httpAddr, s.grpcAddr = httpListener.Addr().String(), grpcListener.Addr().String()
	s.mu.Unlock()
	close(s.ready)
	s.cfg.Logger.InfoContext(ctx, "edge is ready", "http", s.HTTPAddr(), "grpc", s.GRPCAddr())
	if err := s.gateway.Serve(ctx, httpListener, grpcListener); err != nil {
		return fmt.Errorf("edge: %w", err)
	}
	return nil
}

// cannotListen wraps a listen error, adding a hint if the address is in use.
func cannotListen(what string, err error) error {
	hint := ""
	if errors.Is(err, syscall.EADDRINUSE) {
		hint = "; is another edge running there? Choose another address, or port 0 for a free one"
	}
	return txn.Errorf(errcode.FailedPrecondition, "edge: %s address: %w%s", what, err, hint)
}

// Close releases the resources of a server that was never run; Run calls it on return. Close is
// idempotent.
func (s *Server) Close() { s.gateway.Close() }

// Ready returns a channel that is closed once the server listens on both addresses.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// HTTPAddr returns the address of the HTTP listener, or "" before the server is ready.
func (s *Server) HTTPAddr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.httpAddr
}

// GRPCAddr returns the address of the gRPC listener, or "" before the server is ready.
func (s *Server) GRPCAddr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.grpcAddr
}

// SetServing sets the status reported by the gRPC health service and /readyz. A new server is
// serving. SetServing has no effect once the server is draining.
func (s *Server) SetServing(serving bool) { s.gateway.SetServing(serving) }

// Serving reports whether the health status is serving.
func (s *Server) Serving() bool { return s.gateway.Serving() }

// Call runs a request that originates in the platform, for example from a schedule. It passes the
// same interceptors and limits as a client's request. caller is treated as authenticated even if
// the edge has no Authenticator, so that an idempotency key has the same scope on every edge. The
// body is JSON if asJSON is set, and binary protobuf otherwise.
//
// txnIDs is a comma-separated list of the transactions that the request ran; it may be set even if
// err is not nil. err carries a gRPC status. The boolean result reports whether a retry with the
// same idempotency key may succeed.
func (s *Server) Call(ctx context.Context, caller auth.Principal, asJSON bool, e *edgev1.Envelope) (txnIDs string, again bool, err error) {
	return s.gateway.Call(ctx, caller, asJSON, e)
}

// LimitCallers replaces Config.Callers.
func (s *Server) LimitCallers(limits []*platformv1.CallerLimit) { s.gateway.LimitCallers(limits) }

// Status is a snapshot of a server's load.
type Status struct {
	// InFlight is the number of requests in progress.
	InFlight int
	// WebSockets is the number of open WebSockets.
	WebSockets int
	// Watches is the number of open watches.
	Watches int
	// Shed counts the requests rejected because Config.MaxInFlight was reached.
	Shed uint64
	// Limited counts, for each entry of Config.Callers, the requests that its limits have rejected.
	Limited map[string]uint64
	// Failed counts the requests that have failed because of the platform. Unclear counts those whose error a client
	// could also have provoked, such as a timeout.
	Failed, Unclear uint64
	// LastFailure is the method and the error message of the latest request in Failed.
	LastFailure string
}

// Status returns the server's current load.
func (s *Server) Status() Status { return Status(s.gateway.Status()) }

// CallerUse describes one caller's recent use of a server.
type CallerUse struct {
	// Caller is the end user, tenant, principal or address, in the format of CallerLimit.caller.
	Caller string
	// Limit names the entry of Config.Callers that applies, or is empty if none does.
	Limit string
	// InFlight is the number of the caller's requests in progress.
	InFlight int
	// Requests is the number of requests admitted in about the last minute.
	Requests int
	// Rejected is the number of requests that the caller's limit rejected in about the last minute.
	Rejected int
}

// Callers returns up to n of the recently most active callers, busiest first.
func (s *Server) Callers(n int) []CallerUse {
	var out []CallerUse
	for _, use := range s.gateway.Callers(n) {
		out = append(out, CallerUse(use))
	}
	return out
}
