package edge

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Server is an edge. It consists of a gateway, which serves gRPC services on every protocol, and a store. With
// Config.Cluster it finds other servers, and with Config.Tunnel it can call them.
//
// A Server goes through the states new → ready → draining → stopped, and cannot be restarted. Its methods are safe for
// concurrent use. Two servers in one process share no state.
type Server server.Server

func (s *Server) impl() *server.Server { return (*server.Server)(s) }

// NewServer returns a server for the given services, whose methods run their transactions through runner. If runner
// is nil, transactions fail. NewServer starts goroutines, so the caller must call Run or Close.
func NewServer(cfg Config, runner txn.Runner, services ...service.Definition) (*Server, error) {
	c := cfg.server()
	c.Runner = runner
	s, err := server.New(c, services...)
	return (*Server)(s), err
}

// Run listens and serves until ctx ends, and then drains: it reports not serving, stops accepting
// requests after DrainDelay, and waits up to DrainTimeout for running requests. It returns nil
// after a clean drain, and an error if a listener failed or requests were aborted. Run may be
// called only once.
func (s *Server) Run(ctx context.Context) error { return s.impl().Run(ctx) }

// Close releases a server on which Run was not called. To stop a running server, cancel the context of Run instead.
// Close may be called more than once.
func (s *Server) Close() { s.impl().Close() }

// Ready returns a channel that is closed once the server listens on both addresses.
func (s *Server) Ready() <-chan struct{} { return s.impl().Ready() }

// SetServing sets the status that /readyz and the gRPC health service report until the server drains. It is initially
// true. The server accepts requests either way.
func (s *Server) SetServing(serving bool) { s.impl().SetServing(serving) }

// Store returns the server's store, which it closes when it stops.
func (s *Server) Store() *store.Store { return s.impl().Store() }

// HTTPAddr returns the address of the HTTP listener, or "" before the server is ready.
func (s *Server) HTTPAddr() string { return s.impl().HTTPAddr() }

// GRPCAddr returns the address of the gRPC listener, or "" before the server is ready.
func (s *Server) GRPCAddr() string { return s.impl().GRPCAddr() }
