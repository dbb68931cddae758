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
	tls     *tls.Config // nil: connections are not encrypted
	// builtin bounds the streams of health and reflection, as many as watches, and apart from
	// them: they need no credentials.
	builtin *watches

	started  atomic.Bool
	ready    chan struct{}
	draining chan struct{} // closed when streams of our own have to end

	mu       sync.Mutex
	names    []string // of the services
	serving  bool
	stopping bool
	httpAddr string
	grpcAddr string
}

// New returns a server that serves the services once it runs. It must run, or
// be closed: it has goroutines.
func New(cfg Config, services ...Service) (_ *Server, err error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("edge: %w", err)
	}
	c := &calls{
		cfg: cfg, methods: methodTable{}, faults: faults{cfg.Logger}, limit: newLimiter(newCallers(cfg.Clock, cfg.Callers), cfg.MaxInFlight), telemetry: newTelemetry(cfg),
	}
	c.identity = &identity{Authenticator: cfg.Authenticator, methods: c.methods, faults: c.faults}
	c.watches = newWatches(cfg, c.limit.callers, c.limit, c.faults)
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
		calls: c, builtin: newWatches(cfg, newCallers(cfg.Clock, nil), c.limit, c.faults), health: health.NewServer(),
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

// register takes the methods of the services, and puts them on the gRPC server.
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
	for _, m := range builtin.methods { // they need no credentials, and no slot
		m.overGRPC = m.stream
		if m.unary != nil {
			m.overGRPC = s.calls.unary(m)
		}
	}
	for _, r := range []*registrar{services, builtin} {
		if err := errors.Join(r.faults...); err != nil {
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

// maxHeaderBytes bounds the headers of a request on both protocols.
const maxHeaderBytes = 64 << 10

// streamWorkers are goroutines that wait for requests.
const streamWorkers = 64

// maxStreams is how many calls one gRPC connection may have at once; clients wait
// with more. It bounds what a connection can hold before any other limit sees it. It
// is above those: at this one the library stops reading the connection until a method
// returns, which one that ignores its context never does.
func (c Config) maxStreams() uint32 {
	return uint32(min(c.MaxInFlight+2*c.MaxWatchesPerConnection+1, math.MaxInt32)) //nolint:gosec // not negative
}

func newGRPC(cfg Config, encrypted *tls.Config, outer grpc.StreamServerInterceptor, methods methodTable) *grpc.Server {
	options := append(cfg.Keepalive.grpc(),
		grpc.MaxConcurrentStreams(cfg.maxStreams()),
		grpc.ForceServerCodecV2(newCodec()),
		// Goroutines that stay keep their stacks, which otherwise grow anew for each
		// request. With all of them waiting, a request gets one of its own.
		grpc.NumStreamWorkers(streamWorkers),
		grpc.MaxRecvMsgSize(cfg.MaxRequestBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		// A connection that says nothing would hold the drain up that long.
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

// Run listens and serves until ctx ends, then drains: health says not serving,
// nothing new is accepted after DrainDelay, and what was accepted is finished.
// It returns nil after a complete drain, else an error that says what failed
// or was cut off. It can be called once.
func (s *Server) Run(ctx context.Context) error {
	if !s.started.CompareAndSwap(false, true) {
		return errors.New("edge: Run was called before")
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
	// Requests do not end with ctx: they have until the end of the drain.
	work, cut := context.WithCancel(context.WithoutCancel(ctx))
	defer cut()
	s.sockets.work = work
	at, ok := httpListener.Addr().(*net.TCPAddr)
	s.sockets.origins.local = ok && at.IP.IsLoopback() && s.calls.cfg.Authenticator == nil
	web := &http.Server{
		Handler:           s.gateway,
		ReadHeaderTimeout: 10 * time.Second,
		// For requests that are answered without their body, too: what they still
		// send is read to its end. serveAPI sets its own.
		ReadTimeout:    s.calls.cfg.DefaultTimeout,
		WriteTimeout:   s.calls.cfg.DefaultTimeout + writeGrace,
		MaxHeaderBytes: maxHeaderBytes,
		BaseContext:    func(net.Listener) context.Context { return work },
		ErrorLog:       slog.NewLogLogger(s.calls.cfg.Logger.Handler(), slog.LevelDebug),
	}
	s.calls.cfg.Keepalive.http(web, s.tls != nil)
	// The group's context ends when one of the servers fails.
	group, failed := errgroup.WithContext(context.WithoutCancel(ctx))
	group.Go(func() error {
		if err := s.grpc.Serve(grpcListener); !errors.Is(err, grpc.ErrServerStopped) { // by a drain that came at once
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
	case <-failed.Done():
		delay = 0
	}
	drained := s.drain(web, delay, cut)
	err = errors.Join(group.Wait(), drained)
	if err != nil {
		return fmt.Errorf("edge: %w", err)
	}
	return nil
}

// Close frees what a server holds that does not run; Run does it itself. It does
// no harm twice.
func (s *Server) Close() {
	s.grpc.Stop()
}

// cannotListen says why an address cannot be served.
func cannotListen(what string, err error) error {
	hint := ""
	if errors.Is(err, syscall.EADDRINUSE) {
		hint = "; is another edge running there? Choose another address, or port 0 for a free one"
	}
	return txn.Errorf(errcode.FailedPrecondition, "edge: %s address: %w%s", what, err, hint)
}

// drain stops both servers. cut ends what is left after DrainTimeout.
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
		if n := s.calls.limit.count(); n > 0 { // else only connections were left
			cutOff = fmt.Errorf("%d requests did not finish within the drain time-out of %v and were cut off", n, s.calls.cfg.DrainTimeout)
		}
		cut()
		giveUp()
		cutOff = errors.Join(cutOff, web.Close())
		s.grpc.Stop() // makes GracefulStop return, if no handler ignores its context
		select {
		case <-finished:
		case <-time.After(grace): // one does, which is told below
		}
	}
	// What was cut off sees its context end; give it the time to notice.
	last, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	if stuck := s.calls.limit.wait(last); stuck > 0 {
		return errors.Join(cutOff, fmt.Errorf("%d requests ignore that their context has ended", stuck))
	}
	return cutOff
}

// Ready is closed when both addresses listen.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// HTTPAddr returns the address that HTTP is served at; "" before Ready.
func (s *Server) HTTPAddr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.httpAddr
}

// GRPCAddr returns the address that gRPC is served at; "" before Ready.
func (s *Server) GRPCAddr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.grpcAddr
}

// SetServing sets what health (gRPC and /readyz) says. A new server is
// serving; one that drains is not, whatever is set.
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

// Serving returns what health says.
func (s *Server) Serving() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.serving
}

// Status is what a server tells about itself.
type Status struct {
	// InFlight requests, open WebSockets, and open lasting streams.
	InFlight, WebSockets, Watches int
	// Shed counts requests that were refused since as many as the limit were in
	// flight, and Limited those refused since their callers had used up their rate or
	// share, by the entry of Config.Callers.
	Shed    uint64
	Limited map[string]uint64
}

// Status is safe for concurrent use.
func (s *Server) Status() Status {
	inFlight, l := s.calls.limit.count(), s.calls.limit
	l.callers.mu.Lock()
	defer l.callers.mu.Unlock()
	return Status{
		InFlight: inFlight, WebSockets: s.sockets.pool.taken, Watches: s.calls.watches.pool.taken,
		Shed: l.pool.shed, Limited: maps.Clone(l.callers.refused),
	}
}
