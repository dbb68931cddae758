package edge

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Server serves services over gRPC and HTTP. Its methods are safe for
// concurrent use.
type Server struct {
	calls   *calls
	gateway *gateway
	sockets *sockets
	grpc    *grpc.Server
	health  *health.Server
	tls     *tls.Config // nil without TLS
	// builtin limits the health and reflection streams. They need no credentials, so they have a
	// separate pool, of the same size as the pool for watches.
	builtin *watches

	started  atomic.Bool
	ready    chan struct{}
	draining chan struct{} // closed when built-in streams and WebSockets must finish

	mu       sync.Mutex
	names    []string // service names, for health checks
	serving  bool
	stopping bool
	httpAddr string
	grpcAddr string
}

// New returns a server for the given services. It starts goroutines, so the caller must call Run or
// Close.
func New(cfg Config, services ...Service) (_ *Server, err error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	c := &calls{
		cfg: cfg, methods: methodTable{}, errorMapper: errorMapper{cfg.Logger}, limit: newLimiter(newCallers(cfg.Clock, cfg.Callers), cfg.MaxInFlight), telemetry: newTelemetry(cfg),
	}
	c.identity = &identity{Authenticator: cfg.Authenticator, methods: c.methods, errorMapper: c.errorMapper}
	c.watches = newWatches(cfg, c.limit.callers, c.limit, c.errorMapper)
	if c.proxies, err = parseProxies(cfg.TrustedProxies); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	if c.access, err = newAccessLog(cfg.AccessLog, cfg.Logger); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	document, err := describe(cfg, services)
	if err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	s := &Server{
		calls: c, builtin: newWatches(cfg, newCallers(cfg.Clock, nil), c.limit, c.errorMapper), health: health.NewServer(),
		ready: make(chan struct{}), draining: make(chan struct{}), serving: true,
	}
	s.sockets = &sockets{
		calls: c, draining: s.draining,
		pool: &pool{what: "WebSockets", max: cfg.WebSocket.MaxConnections, full: retriable(newStatus(codes.ResourceExhausted, errreason.Overloaded, nil,
			"%d WebSockets are open at this edge, its limit; try again later, or another edge", cfg.WebSocket.MaxConnections))},
		origins: &origins{pages: cfg.AllowedOrigins, hosts: cfg.allowedHosts(), logger: cfg.Logger},
	}
	if s.tls, err = cfg.TLS.load(cfg.Logger); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	s.grpc = newGRPC(cfg, s.tls, s.endWithServer, c.methods)
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	if err = s.register(services); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	if s.gateway, err = newGateway(c, s.sockets, services, document, s.Serving); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	s.SetServing(true)
	return s, nil
}

// register adds the services and the built-in services to the gRPC server.
func (s *Server) register(list []Service) error {
	services, builtin := &registrar{methods: s.calls.methods}, &registrar{methods: methodTable{}}
	for i, service := range list {
		if service.Register == nil {
			return fmt.Errorf("service %d has no Register", i)
		}
		service.Register(services)
	}
	edgev1.RegisterBatchServiceServer(services, batchService{calls: s.calls})
	healthv1.RegisterHealthServer(builtin, s.health)
	for _, m := range services.methods {
		s.calls.intercept(m)
	}
	for _, m := range builtin.methods { // health checks need no credentials or slot
		m.overGRPC = m.stream
		if m.unary != nil {
			m.overGRPC = s.calls.unary(m)
		}
	}
	for _, r := range []*registrar{services, builtin} {
		if err := errors.Join(r.errs...); err != nil {
			return err
		}
		r.serve(s.grpc, s.calls.cfg.DefaultTimeout)
	}
	for _, desc := range services.services {
		s.names = append(s.names, desc.ServiceName)
	}
	reflection.Register(s.grpc)
	return nil
}

// maxHeaderBytes limits the size of a request's headers over HTTP and gRPC.
const maxHeaderBytes = 64 << 10

// streamWorkers is the number of long-lived goroutines that handle gRPC requests.
const streamWorkers = 64

// maxStreams returns the limit on concurrent calls per gRPC connection; clients queue further
// calls. It bounds the resources that a connection can hold before the other limits apply. It must
// exceed those limits: on reaching it, gRPC stops reading the connection until a method returns,
// which may be never if the method ignores its context.
func (c Config) maxStreams() uint32 {
	return uint32(min(c.MaxInFlight+2*c.MaxWatchesPerConnection+1, math.MaxInt32)) //nolint:gosec // not negative
}

func newGRPC(cfg Config, encrypted *tls.Config, outer grpc.StreamServerInterceptor, methods methodTable) *grpc.Server {
	options := append(cfg.Keepalive.grpc(),
		grpc.MaxConcurrentStreams(cfg.maxStreams()),
		grpc.ForceServerCodecV2(newCodec()),
		// Long-lived goroutines avoid growing a new stack for each request. When all are busy, gRPC
		// starts a new goroutine.
		grpc.NumStreamWorkers(streamWorkers),
		grpc.MaxRecvMsgSize(cfg.MaxRequestBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		// A connection that never completes its handshake delays the drain by this long.
		grpc.ConnectionTimeout(min(5*time.Second, cfg.DrainTimeout/2)),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.ChainStreamInterceptor(outer),
		grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			name, _ := grpc.MethodFromServerStream(stream)
			return methods.unknown(name).Err()
		}),
	)
	if encrypted != nil {
		options = append(options, grpc.Creds(credentials.NewTLS(encrypted)))
	}
	return grpc.NewServer(options...)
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
	httpListener, err := listen.Listen(ctx, "tcp", s.calls.cfg.HTTPAddr)
	if err != nil {
		return cannotListen("HTTP", err)
	}
	grpcListener, err := listen.Listen(ctx, "tcp", s.calls.cfg.GRPCAddr)
	if err != nil {
		return errors.Join(cannotListen("gRPC", err), httpListener.Close())
	}
	// Requests outlive ctx. They are canceled only when the drain times out.
	work, cut := context.WithCancel(context.WithoutCancel(ctx))
	defer cut()
	s.sockets.work = work
	at, ok := httpListener.Addr().(*net.TCPAddr)
	s.sockets.origins.local = ok && at.IP.IsLoopback() && s.calls.cfg.Authenticator == nil
	web := &http.Server{
		Handler:           s.gateway,
		ReadHeaderTimeout: 10 * time.Second,
		// These timeouts also cover requests that are rejected before their body is read, because
		// net/http still drains the body. gateway.bounded overrides them.
		ReadTimeout:    s.calls.cfg.DefaultTimeout,
		WriteTimeout:   s.calls.cfg.DefaultTimeout + writeGrace,
		MaxHeaderBytes: maxHeaderBytes,
		BaseContext:    func(net.Listener) context.Context { return work },
		ErrorLog:       slog.NewLogLogger(s.calls.cfg.Logger.Handler(), slog.LevelDebug),
	}
	s.calls.cfg.Keepalive.http(web, s.tls != nil)
	// The group's context ends when one of the servers fails.
	group, failure := errgroup.WithContext(context.WithoutCancel(ctx))
	group.Go(func() error {
		if err := s.grpc.Serve(grpcListener); !errors.Is(err, grpc.ErrServerStopped) { // the drain may start before Serve does
			return err
		}
		return nil
	})
	group.Go(func() error {
		if err := s.serveWeb(web, httpListener); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	s.mu.Lock()
	s.httpAddr, s.grpcAddr = httpListener.Addr().String(), grpcListener.Addr().String()
	s.mu.Unlock()
	close(s.ready)
	s.calls.cfg.Logger.InfoContext(ctx, "edge is ready", "http", s.HTTPAddr(), "grpc", s.GRPCAddr())

	delay := s.calls.cfg.DrainDelay
	select {
	case <-ctx.Done():
	case <-failure.Done():
		delay = 0
	}
	drained := s.drain(web, delay, cut)
	err = errors.Join(group.Wait(), drained)
	if err != nil {
		return fmt.Errorf("edge: %w", err)
	}
	return nil
}

// Close releases the resources of a server that was never run; Run calls it on return. Close is
// idempotent.
func (s *Server) Close() {
	s.grpc.Stop()
}

// cannotListen wraps a listen error, adding a hint if the address is in use.
func cannotListen(what string, err error) error {
	hint := ""
	if errors.Is(err, syscall.EADDRINUSE) {
		hint = "; is another edge running there? Choose another address, or port 0 for a free one"
	}
	return txn.Errorf(errcode.FailedPrecondition, "edge: %s address: %w%s", what, err, hint)
}

// drain stops the HTTP and gRPC servers. It calls cut to cancel the requests that remain after
// DrainTimeout.
func (s *Server) drain(web *http.Server, delay time.Duration, cut context.CancelFunc) error {
	s.mu.Lock()
	s.serving, s.stopping = false, true
	s.health.Shutdown()
	s.mu.Unlock()
	if delay > 0 {
		time.Sleep(delay) // requests are still served
	}
	s.sockets.close()
	s.calls.watches.end()
	close(s.draining)
	timeout := time.NewTimer(s.calls.cfg.DrainTimeout)
	defer timeout.Stop()
	end, giveUp := context.WithCancel(context.Background())
	defer giveUp()
	var stopping sync.WaitGroup
	finished := make(chan struct{})
	stopping.Go(func() { _ = web.Shutdown(end) })
	stopping.Go(s.grpc.GracefulStop)
	stopping.Go(s.sockets.wait)
	go func() {
		defer close(finished)
		stopping.Wait()
	}()
	var cutOff error
	select {
	case <-finished:
	case <-timeout.C:
		if n := s.calls.limit.count(); n > 0 { // otherwise only idle connections remain
			cutOff = fmt.Errorf("%d requests did not finish within the drain time-out of %v and were cut off", n, s.calls.cfg.DrainTimeout)
		}
		cut()
		giveUp()
		cutOff = errors.Join(cutOff, web.Close())
		s.grpc.Stop() // unblocks GracefulStop, unless a handler ignores its context
		select {
		case <-finished:
		case <-time.After(grace): // a handler is stuck; it is reported below
		}
	}
	// Give the canceled requests time to return.
	last, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	if stuck := s.calls.limit.wait(last); stuck > 0 {
		return errors.Join(cutOff, fmt.Errorf("%d requests are still running after their context was canceled", stuck))
	}
	return cutOff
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

// SetServing sets the status reported by the gRPC health service and /readyz. A new server is
// serving. SetServing has no effect once the server is draining.
func (s *Server) SetServing(serving bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return
	}
	s.serving = serving
	state := healthv1.HealthCheckResponse_NOT_SERVING
	if serving {
		state = healthv1.HealthCheckResponse_SERVING
	}
	for _, name := range append([]string{""}, s.names...) {
		s.health.SetServingStatus(name, state)
	}
}

// Serving reports whether the health status is serving.
func (s *Server) Serving() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.serving
}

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
	// Limited counts the requests rejected by a caller's rate or share, by entry of Config.Callers.
	Limited map[string]uint64
}

// Status returns the server's current load.
func (s *Server) Status() Status {
	inFlight, l := s.calls.limit.count(), s.calls.limit
	l.callers.mu.Lock()
	defer l.callers.mu.Unlock()
	return Status{
		InFlight: inFlight, WebSockets: s.sockets.pool.taken, Watches: s.calls.watches.pool.taken,
		Shed: l.pool.shed, Limited: maps.Clone(l.callers.refused),
	}
}
