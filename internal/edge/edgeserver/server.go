package edgeserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Server serves services over gRPC, HTTP and WebSockets. Its methods are safe for concurrent use.
type Server struct {
	*gateway.Gateway
	cfg     edge.Config
	started atomic.Bool
	ready   chan struct{}

	mu       sync.Mutex
	httpAddr string
	grpcAddr string
}

// New returns a server for the given services. It starts goroutines, so the caller must call Run or
// Close.
func New(cfg edge.Config, services ...gateway.Service) (*Server, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	encryption, err := loadTLS(cfg.TLS, cfg.Logger)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	rules, err := access.NewRules(cfg.Concerns...)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	g, err := gateway.New(gatewayConfig(cfg, encryption, rules), services...)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	return &Server{Gateway: g, cfg: cfg, ready: make(chan struct{})}, nil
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
	if err := s.Serve(ctx, httpListener, grpcListener); err != nil {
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

// ServicesOf returns the services of an application, with methods that run their transactions through runner.
func ServicesOf(runner txn.Runner, definitions ...service.Definition) []gateway.Service {
	out := make([]gateway.Service, len(definitions))
	for i, d := range definitions {
		out[i] = gateway.Service{OpenAPI: d.OpenAPI, Pages: d.Pages, PagesPath: d.PagesPath}
		if d.Register != nil { // New reports a missing function
			out[i].Register = func(r grpc.ServiceRegistrar) { d.Register(r, runner) }
		}
	}
	return out
}
