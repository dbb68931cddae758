package cli

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/ops/otelexport"
)

// telemetryFlags configure the export of metrics and traces.
type telemetryFlags struct {
	metrics string
	otlp    string
	ratio   float64
}

// metricsOff is the value of --metrics-listen that disables the metrics endpoint.
const metricsOff = "off"

func (f *telemetryFlags) add(cmd *cobra.Command, byDefault string) {
	flags := cmd.Flags()
	flags.StringVar(&f.metrics, "metrics-listen", "",
		"host:port on which to serve Prometheus metrics; port 0 picks a free port (default: "+byDefault+")")
	flags.StringVar(&f.otlp, "otlp-endpoint", "", "send traces over gRPC to the OpenTelemetry collector at this address, "+
		"given as host:port, or as https://host:port for TLS (default: do not send traces)")
	flags.Float64Var(&f.ratio, "trace-ratio", 1, "fraction of requests to trace, from 0 to 1; "+
		"if a request's trace context already says whether to sample it, that decision is used instead")
}

func (f *telemetryFlags) config(service string) otelexport.Config {
	cfg := otelexport.Config{Service: service, MetricsListen: f.metrics, OTLPEndpoint: f.otlp, TraceRatio: f.ratio}
	if cfg.MetricsListen == metricsOff {
		cfg.MetricsListen = ""
	}
	return cfg
}

func (f *telemetryFlags) check() error {
	if err := f.config("").Validate(); err != nil {
		return usagef("%w; see --metrics-listen, --otlp-endpoint and --trace-ratio", err)
	}
	return nil
}

// start starts the exporters, and sets the providers in the node configuration of s.
func (f *telemetryFlags) start(ctx context.Context, s *serveConfig) (*otelexport.Provider, error) {
	if err := f.check(); err != nil {
		return nil, err
	}
	name := s.app.Name
	if s.role != "" {
		name += "-" + s.role
	}
	cfg := f.config(name)
	cfg.Logger = s.node.Logger
	cfg.RequireAdmin = func(r *http.Request) error {
		if s.node.MayHaveOnlyTokens() {
			return errors.New("profiles are only for admins, and the application's own tokens identify none; " +
				`create an API key with "platform key", and set edge.auth.keys in the platform file`)
		}
		return s.node.RequireAdmin(r)
	}
	p, err := otelexport.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	s.node.TracerProvider, s.node.MeterProvider = p.Tracer, p.Meter
	return p, nil
}

// args returns the telemetry flags for the child process of a role. If the metrics port is not 0, each role
// adds a different number to it, so that the children do not listen on the same port.
func (f *telemetryFlags) args(role string) []string {
	var args []string
	if host, port, err := net.SplitHostPort(f.metrics); err == nil {
		if n, err := strconv.Atoi(port); err == nil && n > 0 {
			port = strconv.Itoa(n + map[string]int{roleProcess: 0, roleStorage: 1, roleEdge: 2, rolePortal: 3, roleAdmin: 4}[role])
		}
		args = append(args, "--metrics-listen", net.JoinHostPort(host, port))
	}
	if f.otlp != "" {
		args = append(args, "--otlp-endpoint", f.otlp, "--trace-ratio", strconv.FormatFloat(f.ratio, 'g', -1, 64))
	}
	return args
}

// logFlags configure the log, which goes to standard error.
type logFlags struct {
	level  string
	format string
}

func (l *logFlags) add(cmd *cobra.Command, level string) {
	cmd.Flags().StringVar(&l.level, "log-level", level, "minimum log level: debug, info, warn or error")
	cmd.Flags().StringVar(&l.format, "log-format", "text", "log format: text or json")
}

func (l *logFlags) logger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(l.level)); err != nil {
		return nil, usagef("--log-level: %q is not valid; use debug, info, warn or error", l.level)
	}
	options := &slog.HandlerOptions{Level: level}
	switch l.format {
	case "text":
		return slog.New(slog.NewTextHandler(w, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return nil, usagef("--log-format: %q is not valid; use text or json", l.format)
}
