package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/google/uuid"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Server is a gateway with its listeners, its store and its place in a cluster. Its methods that edge.Server also has
// are documented there.
type Server struct {
	cfg     Config
	gateway *gateway.Gateway
	store   *store.Store
	started atomic.Bool
	ready   chan struct{}
	// background holds the Run functions of the services.
	background []func(context.Context)
	// servicesReady holds their Ready channels.
	servicesReady []<-chan struct{}

	mu       sync.Mutex
	httpAddr string
	grpcAddr string
}

// New returns a server for the given services. It starts goroutines, so the caller must call Run or Close.
func New(cfg Config, services ...service.Definition) (*Server, error) {
	cfg = cfg.WithDefaults()
	err := cfg.Validate()
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	if cfg.Peers == nil {
		cfg.ID = uuid.NewString()
		cfg.Peers = peers.New(cfg.peers(), cfg.Logger)
	}
	if cfg.Reader == nil {
		cfg.Reader = reads.NewReader(reads.ReaderConfig{Runner: cfg.Runner})
	}
	s := &Server{cfg: cfg, ready: make(chan struct{})}
	services, err = s.openServices(services)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	gatewayConfig, err := s.gatewayConfig()
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	s.store, err = store.New(cfg.Store)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	s.gateway, err = gateway.New(gatewayConfig, servicesOf(cfg.Runner, services)...)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	return s, nil
}

// Gateway returns the part of the server that handles requests.
func (s *Server) Gateway() *gateway.Gateway { return s.gateway }

// Run serves until ctx ends, and then drains.
func (s *Server) Run(ctx context.Context) error {
	if !s.started.CompareAndSwap(false, true) {
		return errors.New("edge: Run was already called")
	}
	defer s.Close()
	if s.cfg.Cluster != nil {
		leave, err := s.join(ctx)
		if err != nil {
			return fmt.Errorf("edge: %w", err)
		}
		defer leave()
	}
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
	defer s.startBackground(ctx)()
	close(s.ready)
	s.cfg.Logger.InfoContext(ctx, "edge is ready", "http", s.HTTPAddr(), "grpc", s.GRPCAddr())
	if err := s.gateway.Serve(ctx, httpListener, grpcListener); err != nil {
		return fmt.Errorf("edge: %w", err)
	}
	return nil
}

// Close releases a server on which Run was not called.
func (s *Server) Close() {
	s.gateway.Close()
	if err := s.store.Close(); err != nil {
		s.cfg.Logger.Warn("cannot close the edge's store", "error", err)
	}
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

// SetServing sets the status that the health checks report.
func (s *Server) SetServing(serving bool) { s.gateway.SetServing(serving) }

// Store returns the server's store, which it closes when it stops.
func (s *Server) Store() *store.Store { return s.store }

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

// servicesOf returns the services of an application, with methods that run their transactions through runner.
func servicesOf(runner txn.Runner, definitions []service.Definition) []dispatch.Service {
	out := make([]dispatch.Service, len(definitions))
	for i, d := range definitions {
		out[i] = dispatch.Service{OpenAPI: d.OpenAPI}
		if d.Register != nil { // the gateway reports a missing function
			out[i].Register = func(r grpc.ServiceRegistrar) { d.Register(r, dispatch.Runner{Runner: runner}) }
		}
		for _, r := range d.Routes {
			route := dispatch.Route{Pattern: r.Pattern, EndUsers: r.EndUsers, Anonymous: r.Anonymous, Public: r.Public,
				Password: r.Password, MaxRequestBytes: r.MaxRequestBytes, MaxResponseBytes: r.MaxResponseBytes}
			switch {
			case r.Handler == nil: // likewise
			case r.Public:
				route.Handler = r.Handler(runner)
			default:
				route.Handler = r.Handler(dispatch.Runner{Runner: runner, RequestOnly: true})
			}
			out[i].Routes = append(out[i].Routes, route)
		}
	}
	return out
}

// noRunner is the runner of a server that was given none.
type noRunner struct{}

// Run implements txn.Runner.
func (noRunner) Run(_ context.Context, step txn.Step) (*txn.Result, error) {
	if step.Function == txnstate.LookupFunction { // without transactions, no idempotency key has a record
		return &txn.Result{}, nil
	}
	return nil, txn.Errorf(errcode.Unimplemented, "this server cannot run transactions; list the service in platform.Application")
}
