// Package otelexport sets up the OpenTelemetry SDK. It serves metrics to Prometheus and exports
// traces over OTLP, without using global state.
package otelexport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	promexporter "go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/metric"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/weborigin"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// writeTimeout limits the time for a response of the metrics server.
const writeTimeout = 30 * time.Second

// Config configures telemetry. An empty address disables the corresponding signal.
type Config struct {
	// Service and Instance name this process in traces.
	Service, Instance string
	// MetricsListen is the host:port that Prometheus scrapes. Port 0 picks a free port.
	MetricsListen string
	// RequireAdmin returns an error unless a request may have a profile. If it is nil, no profiles are served.
	RequireAdmin func(*http.Request) error
	// OTLPEndpoint is the gRPC endpoint that receives traces: host:port or http://host:port for
	// plaintext, or https://host:port for TLS.
	OTLPEndpoint string
	// TraceRatio is the fraction of requests to trace, from 0 to 1. It applies only to requests
	// that arrive without a sampling decision.
	TraceRatio float64
	Logger     *slog.Logger
}

// Validate reports all errors in the configuration.
func (c Config) Validate() error {
	var errs []error
	if c.MetricsListen != "" {
		if _, _, err := net.SplitHostPort(c.MetricsListen); err != nil {
			errs = append(errs, fmt.Errorf("metrics address %q is not host:port", c.MetricsListen))
		}
	}
	if c.OTLPEndpoint != "" {
		if _, err := c.endpoint(); err != nil {
			errs = append(errs, err)
		}
	}
	if !(c.TraceRatio >= 0 && c.TraceRatio <= 1) {
		errs = append(errs, fmt.Errorf("trace ratio %v is not between 0 and 1", c.TraceRatio))
	}
	return errors.Join(errs...)
}

func (c Config) endpoint() (string, error) {
	text := c.OTLPEndpoint
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}
	u, err := url.Parse(text)
	if err == nil && (u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.Port() == "") {
		err = errors.New("scheme, host and port are required")
	}
	if err != nil {
		return "", fmt.Errorf("OTLP endpoint %q is neither host:port nor a URL http(s)://host:port: %w", c.OTLPEndpoint, err)
	}
	return text, nil
}

// Provider holds a process's tracer and meter providers. Each is nil if its signal is disabled.
type Provider struct {
	Tracer trace.TracerProvider
	Meter  metric.MeterProvider

	addr  string
	ready atomic.Pointer[func() bool]
	close []func(context.Context) error
}

// Start starts the metrics server and the trace exporter. The caller must call Close.
func Start(ctx context.Context, cfg Config) (*Provider, error) {
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "telemetry: %w", err)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Instance == "" {
		host, _ := os.Hostname()
		cfg.Instance = fmt.Sprintf("%s:%d", host, os.Getpid())
	}
	about := resource.NewSchemaless(attribute.String("service.name", cfg.Service), attribute.String("service.instance.id", cfg.Instance))
	p := &Provider{}
	if cfg.MetricsListen != "" {
		if err := p.serveMetrics(ctx, cfg, about); err != nil {
			return nil, err
		}
	}
	if cfg.OTLPEndpoint != "" {
		if err := p.sendTraces(ctx, cfg, about); err != nil {
			return nil, errors.Join(err, p.Close(ctx))
		}
	}
	return p, nil
}

func (p *Provider) serveMetrics(ctx context.Context, cfg Config, about *resource.Resource) error {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	exporter, err := promexporter.New(promexporter.WithRegisterer(registry), promexporter.WithoutScopeInfo(),
		promexporter.WithoutTargetInfo())
	if err != nil {
		return fmt.Errorf("telemetry: %w", err)
	}
	var listen net.ListenConfig
	listener, err := listen.Listen(ctx, "tcp", cfg.MetricsListen)
	if err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "metrics address: %w; choose another one, or port 0 for a free one", err)
	}
	provider := sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter), sdkmetric.WithResource(about))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		EnableOpenMetrics:   true, // required for exemplars
		MaxRequestsInFlight: 4, Timeout: 10 * time.Second,
		ErrorLog: slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelWarn),
	}))
	mux.HandleFunc("GET /debug/pprof/{name}", cfg.serveProfile)
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok\n") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if ready := p.ready.Load(); ready == nil || !(*ready)() {
			http.Error(w, "not ready: starting, shutting down, or cut off from the brokers", http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok\n")
	})
	server := &http.Server{
		Handler: forThisMachine(listener.Addr(), cfg.MetricsListen, mux), ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout: 5 * time.Second, WriteTimeout: writeTimeout,
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			cfg.Logger.Error("the metrics server has stopped", "error", err)
		}
	})
	p.Meter, p.addr = provider, listener.Addr().String()
	p.close = append(p.close, func(context.Context) error {
		err := server.Close()
		serving.Wait()
		return err
	}, provider.Shutdown)
	return nil
}

// forThisMachine protects a loopback listener from DNS rebinding, as the edge and the portal do, by
// rejecting other host names. See weborigin.Local.
func forThisMachine(addr net.Addr, listen string, next http.Handler) http.Handler {
	at, ok := addr.(*net.TCPAddr)
	local := ok && at.IP.IsLoopback()
	name, _, _ := net.SplitHostPort(listen)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		if local && !weborigin.Local(r.Host, name) {
			http.Error(w, fmt.Sprintf("%q is not a name of this machine", r.Host), http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func (p *Provider) sendTraces(ctx context.Context, cfg Config, about *resource.Resource) error {
	endpoint, err := cfg.endpoint()
	if err != nil {
		return err
	}
	exporter, err := otlptracegrpc.New(ctx, otlptracegrpc.WithEndpointURL(endpoint))
	if err != nil {
		return fmt.Errorf("telemetry: OTLP endpoint: %w", err)
	}
	provider := sdktrace.NewTracerProvider(
		sdktrace.WithBatcher(&quietExporter{SpanExporter: exporter, logger: cfg.Logger}),
		sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.TraceIDRatioBased(cfg.TraceRatio))), sdktrace.WithResource(about))
	p.Tracer = provider
	p.close = append(p.close, provider.Shutdown)
	return nil
}

// SetReady sets the function whose result /readyz reports on the metrics address. /healthz succeeds as
// long as the process responds.
func (p *Provider) SetReady(ready func() bool) { p.ready.Store(&ready) }

// Addr returns the address of the metrics server, or "" if it is disabled.
func (p *Provider) Addr() string { return p.addr }

// Close stops the metrics server and flushes pending traces, waiting up to 3 s.
func (p *Provider) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
	defer cancel()
	var errs []error
	for _, f := range p.close {
		if err := f(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// quietExporter logs only the first of a series of export failures, and the recovery, so that an
// unavailable collector does not flood the log.
type quietExporter struct {
	sdktrace.SpanExporter
	logger *slog.Logger

	mu      sync.Mutex
	failing bool
}

// ExportSpans implements sdktrace.SpanExporter.
func (e *quietExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	err := e.SpanExporter.ExportSpans(ctx, spans)
	e.mu.Lock()
	defer e.mu.Unlock()
	if err != nil && !e.failing {
		e.logger.Warn("cannot export traces; dropping them until the collector is reachable", "error", err)
	}
	if err == nil && e.failing {
		e.logger.Info("trace export has recovered")
	}
	e.failing = err != nil
	return nil // logged above; the SDK would report it to a global logger
}
