package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Gateway serves services over gRPC, HTTP and WebSockets. Its methods are safe for concurrent use.
type Gateway struct {
	calls       *calls
	web         *httpHandler
	sockets     *sockets
	grpc        *grpc.Server
	health      *health.Server
	connections *connections

	draining chan struct{} // closed when built-in streams and WebSockets must finish
	// abortSockets cancels sockets.work, which must exist before Serve, because the tunnel may start first.
	abortSockets context.CancelFunc

	mu       sync.Mutex
	names    []string // service names, for health checks
	serving  bool
	stopping bool
}

// New returns a gateway for the given services. It starts goroutines, so the caller must call Close.
func New(cfg Config, services ...Service) (_ *Gateway, err error) {
	c := &calls{cfg: cfg, methods: methodTable{}, errorMapper: errorMapper{cfg.Logger, cfg.Rules}, admission: newAdmission(cfg)}
	c.memory = &memory{
		Table: c.admission, maxRequest: cfg.MaxRequestBytes, maxResponse: responseRatio * cfg.memoryUnit(), logger: cfg.Logger,
	}
	c.identity = &identity{Authenticator: cfg.Authenticator, errorMapper: c.errorMapper, recheck: cfg.WebSocket.PingInterval}
	c.identity.admitsAnonymous = cfg.Rules.AdmitAnonymous()
	c.subscriptions = newSubscriptions(c)
	c.proxies, err = parseProxies(cfg.TrustedProxies)
	if err != nil {
		return nil, err
	}
	c.access, err = newAccessLog(cfg.AccessLog, cfg.Logger)
	if err != nil {
		return nil, err
	}
	c.observer, err = newObserver(cfg)
	if err != nil {
		return nil, err
	}
	document, err := describe(cfg, services)
	if err != nil {
		return nil, err
	}
	s := &Gateway{
		calls: c, health: health.NewServer(),
		draining: make(chan struct{}), serving: true, connections: &connections{limit: maxConnections()},
	}
	s.sockets = &sockets{
		calls: c, draining: s.draining, stopping: stopping(0),
		origins: &origins{pages: cfg.AllowedOrigins, hosts: cfg.allowedHosts(), logger: cfg.Logger},
	}
	s.sockets.work, s.abortSockets = context.WithCancel(context.Background()) //nolint:gosec // Serve calls it
	s.grpc = newGRPC(cfg, s.endWithServer, c.methods)
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	if err = s.register(services); err != nil {
		return nil, err
	}
	s.web, err = newHTTPHandler(c, s.sockets, services, document, s.Serving)
	if err != nil {
		return nil, err
	}
	s.SetServing(true)
	return s, nil
}

// register adds the services and the built-in services to the gRPC server.
func (s *Gateway) register(list []Service) error {
	services := &registrar{rules: s.calls.cfg.Rules, methods: s.calls.methods}
	builtin := &registrar{methods: methodTable{}}
	for i, service := range list {
		if service.Register == nil {
			return fmt.Errorf("service %d has no Register function", i)
		}
		service.Register(services)
	}
	edgev1.RegisterCallServiceServer(builtin, callService{sockets: s.sockets})
	healthv1.RegisterHealthServer(builtin, s.health)
	edgev1.RegisterClockServiceServer(builtin, Clock{Now: s.calls.cfg.Clock})
	for _, m := range services.methods {
		s.calls.prepare(m)
		if m.anonymous && !m.appliesRules { // the platform's own methods are open only as far as the rules are
			s.calls.identity.admitsAnonymous = true
		}
	}
	for _, m := range builtin.methods { // they do not count as requests, and the shared stream checks credentials itself
		m.overGRPC = m.stream
		if m.unary != nil {
			serve := func(srv any, stream grpc.ServerStream) error {
				receive := stream.RecvMsg
				if m.input.Descriptor().Fields().Len() == 0 { // GetTime has no limit, so a client must not keep it waiting
					receive = func(any) error { return nil }
				}
				out, err := m.unary(srv, stream.Context(), receive, nil)
				if err != nil {
					return err
				}
				return stream.SendMsg(out)
			}
			// gRPC applies its stream interceptor only to methods that stream.
			m.overGRPC = func(srv any, stream grpc.ServerStream) error { return s.endWithServer(srv, stream, m.info, serve) }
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

// headerTimeout limits the arrival of each HTTP/1 header, and the TLS handshake.
const headerTimeout = 10 * time.Second

// streamWorkers is the number of long-lived goroutines that handle gRPC requests. A plain call keeps its goroutine
// until the commit, so a busy edge needs hundreds.
const streamWorkers = 512

// receiveWindow is gRPC's flow-control window for one stream. A fixed window saves the pings with which gRPC would
// estimate one, at nearly every request under a light load.
const receiveWindow = 256 << 10

// maxStreams returns the limit on concurrent calls per gRPC connection; clients queue further
// calls. It bounds the resources that a connection can hold before the limits on requests and
// subscriptions apply. It must be higher than those limits: when a connection reaches it, gRPC stops
// reading the connection until a method returns, and a method that ignores its context may never
// return.
func (c Config) maxStreams() uint32 {
	return uint32(min(c.MaxInFlight+2*c.MaxSubscriptions+1, math.MaxInt32)) //nolint:gosec // the value is never negative
}

func newGRPC(cfg Config, outer grpc.StreamServerInterceptor, methods methodTable) *grpc.Server {
	options := append(slices.Clone(cfg.GRPCOptions),
		grpc.MaxConcurrentStreams(cfg.maxStreams()),
		grpc.ForceServerCodecV2(newCodec()),
		// Long-lived goroutines avoid growing a new stack for each request. When all are busy, gRPC
		// starts a new goroutine.
		grpc.NumStreamWorkers(streamWorkers),
		grpc.StaticStreamWindowSize(receiveWindow), grpc.StaticConnWindowSize(16*receiveWindow),
		grpc.MaxRecvMsgSize(cfg.MaxRequestBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		// Time limit for a new connection's handshake. A graceful shutdown waits for handshakes, so a client that
		// never completes one delays the shutdown by this long.
		grpc.ConnectionTimeout(min(5*time.Second, cfg.DrainTimeout/2)),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.InTapHandle(keepHeader),
		grpc.ChainStreamInterceptor(outer),
		grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			name, _ := grpc.MethodFromServerStream(stream)
			header, _ := metadata.FromIncomingContext(stream.Context())
			st := methods.unknown(name, true)
			stream.SetTrailer(FailureTrailer(header, st))
			return fitStatus(st).Err()
		}),
	)
	if cfg.TLS != nil {
		options = append(options, grpc.Creds(credentials.NewTLS(cfg.TLS)))
	}
	return grpc.NewServer(options...)
}

// ServeHTTP implements http.Handler.
func (s *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.web.ServeHTTP(w, r) }

// Serve serves two TCP listeners until ctx ends or one of them fails, and then drains. It closes the
// listeners. It returns an error if a listener failed or requests were aborted. Serve may be called
// only once.
func (s *Gateway) Serve(ctx context.Context, httpListener, grpcListener net.Listener) error {
	// Requests outlive ctx. They are canceled only when the drain times out.
	work, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	context.AfterFunc(work, s.abortSockets)
	at, ok := httpListener.Addr().(*net.TCPAddr)
	s.sockets.origins.local = ok && at.IP.IsLoopback() && s.calls.cfg.open()
	s.calls.directOnly = s.sockets.origins.local && len(s.calls.proxies) == 0 && len(s.calls.cfg.Hosts) == 0
	web := &http.Server{
		Handler:           s,
		ReadHeaderTimeout: headerTimeout,
		// These timeouts limit requests that are rejected before their body is read, because net/http still drains the
		// body. For an admitted request, the method httpHandler.bounded sets its own deadlines instead.
		ReadTimeout:    s.calls.cfg.DefaultTimeout,
		WriteTimeout:   s.calls.cfg.DefaultTimeout + writeGrace,
		MaxHeaderBytes: maxHeaderBytes,
		BaseContext:    func(net.Listener) context.Context { return work },
		ErrorLog:       slog.NewLogLogger(s.calls.cfg.Logger.Handler(), slog.LevelDebug),
	}
	if s.calls.cfg.ConfigureHTTP != nil {
		s.calls.cfg.ConfigureHTTP(web)
	}
	// The group's context ends when one of the servers fails.
	group, failure := errgroup.WithContext(context.WithoutCancel(ctx))
	group.Go(func() error {
		err := s.grpc.Serve(layerListener{Listener: grpcListener, connections: s.connections, track: s.calls.trackConn})
		if !errors.Is(err, grpc.ErrServerStopped) { // the drain may start before Serve does
			return err
		}
		return nil
	})
	group.Go(func() error {
		var listener net.Listener = layerListener{Listener: httpListener, connections: s.connections}
		if s.calls.cfg.TLS != nil {
			listener = tls.NewListener(listener, s.calls.cfg.TLS)
		}
		err := web.Serve(listener)
		if !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})

	delay := s.calls.cfg.DrainDelay
	select {
	case <-ctx.Done():
	case <-failure.Done():
		delay = 0
	}
	drained := s.drain(web, delay, abort)
	return errors.Join(group.Wait(), drained)
}

// Close stops the gRPC server and releases its goroutines. It is idempotent.
func (s *Gateway) Close() {
	s.grpc.Stop()
}

// drain stops the HTTP and gRPC servers. It calls abort to cancel the requests that remain after
// DrainTimeout.
func (s *Gateway) drain(web *http.Server, delay time.Duration, abort context.CancelFunc) error {
	s.mu.Lock()
	if !s.serving { // load balancers have been told already
		delay = 0
	}
	s.serving, s.stopping = false, true
	s.health.Shutdown()
	s.mu.Unlock()
	if delay > 0 {
		time.Sleep(delay) // keep serving requests during the delay
	}
	s.sockets.close()
	s.calls.subscriptions.end()
	close(s.draining)
	timeout := time.NewTimer(s.calls.cfg.DrainTimeout)
	defer timeout.Stop()
	end, giveUp := context.WithCancel(context.Background())
	defer giveUp()
	var stopping sync.WaitGroup
	finished := make(chan struct{})
	stopping.Go(func() { _ = web.Shutdown(end) })
	stopping.Go(s.grpc.GracefulStop)
	stopping.Go(s.sockets.open.Wait)
	go func() {
		defer close(finished)
		stopping.Wait()
	}()
	var cutOff error
	select {
	case <-finished:
	case <-timeout.C:
		if n := s.calls.unfinishedCalls(); n > 0 { // otherwise only idle connections remain
			cutOff = fmt.Errorf("%d requests did not finish within the drain time-out of %v and were cut off", n, s.calls.cfg.DrainTimeout)
		}
		abort()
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
	if stuck := s.calls.awaitCalls(last); stuck > 0 {
		return errors.Join(cutOff, fmt.Errorf("%d requests are still running after their context was canceled", stuck))
	}
	return cutOff
}

// SetServing sets the status reported by the gRPC health service and /readyz. The initial status is
// serving. SetServing has no effect once the server is draining.
func (s *Gateway) SetServing(serving bool) {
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
func (s *Gateway) Serving() bool {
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
	// Subscriptions is the number of open subscriptions.
	Subscriptions int
	// ReservedBytes is the memory for unsent responses, and for the requests of end users.
	ReservedBytes int
	// Shed counts the requests rejected because the edge was full, and the connections refused for lack of
	// open files.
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
func (s *Gateway) Status() Status {
	u := s.calls.admission.Usage()
	out := Status{
		InFlight: inFlight(u), WebSockets: u.Reserved[admission.Sockets], Subscriptions: u.Reserved[admission.Subscriptions],
		ReservedBytes: u.Reserved[admission.Bytes], Shed: u.Shed + s.connections.refused.Load(), Limited: u.Limited,
	}
	s.calls.failures.report(&out)
	return out
}
