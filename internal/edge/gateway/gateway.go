package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/grpcapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/httpapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Gateway serves services over gRPC, HTTP and WebSockets. Its methods are safe for concurrent use.
type Gateway struct {
	calls       *dispatch.Calls
	web         *httpapi.Handler
	sockets     *httpapi.Sockets
	grpc        *grpcapi.Server
	health      *health.Server
	connections *dispatch.Connections

	beginDrain context.CancelFunc // makes built-in streams and WebSockets finish
	// abortSockets cancels sockets.Work, which must exist before Serve, because the tunnel may start first.
	abortSockets context.CancelFunc

	mu       sync.Mutex
	names    []string // service names, for health checks
	serving  bool
	stopping bool
}

// New returns a gateway for the given services. It starts goroutines, so the caller must call Close.
func New(cfg dispatch.Config, services ...dispatch.Service) (_ *Gateway, err error) {
	c, err := dispatch.New(cfg)
	if err != nil {
		return nil, err
	}
	document, err := httpapi.Describe(cfg, services)
	if err != nil {
		return nil, err
	}
	draining, beginDrain := context.WithCancel(context.Background())
	s := &Gateway{
		calls: c, health: health.NewServer(),
		beginDrain: beginDrain, serving: true, connections: &dispatch.Connections{Limit: dispatch.MaxConnections()},
	}
	s.sockets = &httpapi.Sockets{
		Calls: c, Draining: draining, Stopping: httpapi.Stopping(0),
		Origins: &httpapi.Origins{Pages: cfg.AllowedOrigins, Hosts: httpapi.AllowedHosts(cfg)},
	}
	s.sockets.Work, s.abortSockets = context.WithCancel(context.Background()) // Serve calls it
	s.grpc, err = grpcapi.New(c, draining.Done())
	if err != nil {
		s.abortSockets()
		return nil, err
	}
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	if err = s.register(services); err != nil {
		return nil, err
	}
	s.web, err = httpapi.NewHandler(c, s.sockets, services, document, s.Serving)
	if err != nil {
		return nil, err
	}
	s.SetServing(true)
	return s, nil
}

// register adds the services and the built-in services to the gRPC server.
func (s *Gateway) register(list []dispatch.Service) error {
	// Like a WebSocket, a queue hides its calls from middleware and proxies. But clients use it without being asked to, and
	// only under load, so middleware would miss some writes of the application's own pages.
	if !s.calls.Config.WebSocket.Disabled && s.calls.Config.Wrap == nil {
		list = append(slices.Clip(list), queueService{calls: s.calls}.service())
	}
	services, err := s.calls.Register(list)
	if err != nil {
		return err
	}
	builtin := dispatch.NewRegistrar()
	edgev1.RegisterCallServiceServer(builtin, httpapi.CallService{Sockets: s.sockets})
	healthv1.RegisterHealthServer(builtin, s.health)
	edgev1.RegisterClockServiceServer(builtin, httpapi.Clock{Now: s.calls.Config.Clock})
	if err := errors.Join(append(services.Errs, builtin.Errs...)...); err != nil {
		return err
	}
	s.grpc.Register(services, builtin)
	for _, desc := range services.Services {
		s.names = append(s.names, desc.ServiceName)
	}
	return nil
}

// headerTimeout limits the arrival of each HTTP/1 header, and the TLS handshake.
const headerTimeout = 10 * time.Second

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
	s.sockets.Origins.Local = ok && at.IP.IsLoopback() && s.calls.Config.Open()
	web := &http.Server{
		Handler:           s,
		ReadHeaderTimeout: headerTimeout,
		// These timeouts limit requests that are rejected before their body is read, because net/http still drains the
		// body. For an admitted request, the method Handler.bounded sets its own deadlines instead.
		ReadTimeout:    s.calls.Config.DefaultTimeout,
		WriteTimeout:   s.calls.Config.DefaultTimeout + dispatch.WriteGrace,
		MaxHeaderBytes: dispatch.MaxHeaderBytes,
		BaseContext:    func(net.Listener) context.Context { return work },
		ErrorLog:       slog.NewLogLogger(s.calls.Config.Logger.Handler(), slog.LevelDebug),
	}
	if s.calls.Config.ConfigureHTTP != nil {
		s.calls.Config.ConfigureHTTP(web)
	}
	// The group's context ends when one of the servers fails.
	group, failure := errgroup.WithContext(context.WithoutCancel(ctx))
	group.Go(func() error {
		err := s.grpc.Serve(dispatch.LayerListener{Listener: grpcListener, Connections: s.connections, Track: s.grpc.Track})
		if !errors.Is(err, grpc.ErrServerStopped) { // the drain may start before Serve does
			return err
		}
		return nil
	})
	group.Go(func() error {
		var listener net.Listener = dispatch.LayerListener{Listener: httpListener, Connections: s.connections}
		if s.calls.Config.TLS != nil {
			listener = tls.NewListener(listener, s.calls.Config.TLS)
		}
		err := web.Serve(listener)
		if !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})

	delay := s.calls.Config.DrainDelay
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
	s.sockets.Close()
	s.calls.EndSubscriptions()
	s.beginDrain()
	timeout := time.NewTimer(s.calls.Config.DrainTimeout)
	defer timeout.Stop()
	end, giveUp := context.WithCancel(context.Background())
	defer giveUp()
	var stopping sync.WaitGroup
	finished := make(chan struct{})
	stopping.Go(func() { _ = web.Shutdown(end) })
	stopping.Go(s.grpc.GracefulStop)
	stopping.Go(s.sockets.Open.Wait)
	go func() {
		defer close(finished)
		stopping.Wait()
	}()
	var cutOff error
	select {
	case <-finished:
	case <-timeout.C:
		if n := s.calls.Admission.UnfinishedCalls(); n > 0 { // otherwise only idle connections remain
			cutOff = fmt.Errorf("%d requests did not finish within the drain time-out of %v and were cut off", n,
				s.calls.Config.DrainTimeout)
		}
		giveUp()
		// Close first. A canceled request would tell its client that it has stopped waiting, and that is not retried.
		cutOff = errors.Join(cutOff, web.Close())
		abort()
		s.grpc.Stop() // unblocks GracefulStop, unless a handler ignores its context
		select {
		case <-finished:
		case <-time.After(dispatch.Grace): // a handler is stuck; it is reported below
		}
	}
	// Give the canceled requests time to return.
	last, cancel := context.WithTimeout(context.Background(), dispatch.Grace)
	defer cancel()
	if stuck := s.calls.Admission.AwaitCalls(last); stuck > 0 {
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

// Status returns the server's current load.
func (s *Gateway) Status() dispatch.Status {
	out := s.calls.Status()
	out.Shed += s.connections.Refused.Load()
	return out
}

// Admission returns the table that admits the gateway's requests.
func (s *Gateway) Admission() *admission.Table { return s.calls.Admission.Table }

// SetAuditor sets the audit log, without which nobody can reveal sensitive fields. It must be called before Serve.
func (s *Gateway) SetAuditor(audit dispatch.Auditor) { s.calls.SetAuditor(audit) }

// OpenQuery starts a live query for a stream of this gateway.
func (s *Gateway) OpenQuery(ctx context.Context, in *edgev1.SubscribeQueryRequest) (*dispatch.Query, error) {
	return s.calls.OpenQuery(ctx, in)
}

// Follow runs a live query for a method or a route of this gateway.
func (s *Gateway) Follow(ctx context.Context, step txn.Step, yield func(*txn.Result, error) bool) {
	s.calls.Follow(ctx, step, yield)
}

// Traffic returns the counters of the finished calls.
func (s *Gateway) Traffic() *adminv1.EdgeTraffic { return s.calls.Observer.Traffic() }
