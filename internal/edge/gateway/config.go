package gateway

import (
	"crypto/tls"
	"io/fs"
	"log/slog"
	"net/http"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Config configures a Gateway. Fields without a comment are documented in edge.Config, which also
// applies their defaults and validates them.
type Config struct {
	HTTPAddr                string // its host name is accepted in the Host header
	MaxRequestBytes         int
	MaxInFlight             int
	Callers                 []*platformv1.CallerLimit
	Clock                   func() time.Time
	DefaultTimeout          time.Duration
	DrainDelay              time.Duration
	DrainTimeout            time.Duration
	AllowedOrigins          []string
	Hosts                   []string
	WebSocket               WebSocketConfig
	RESTDisabled            bool
	MaxWatches              int
	MaxWatchesPerConnection int
	SlowReader              time.Duration
	AccessLog               string
	Wrap                    func(api http.Handler) http.Handler
	Authenticator           Authenticator
	Interceptors            []grpc.UnaryServerInterceptor
	StreamInterceptors      []grpc.StreamServerInterceptor
	TrustedProxies          []string
	TracerProvider          trace.TracerProvider
	MeterProvider           metric.MeterProvider
	Logger                  *slog.Logger

	// Rules holds the visibility rules of the application's Concerns.
	Rules *access.Rules
	// TLS enables TLS on both listeners if it is not nil.
	TLS *tls.Config
	// GRPCOptions are additional options for the gRPC server.
	GRPCOptions []grpc.ServerOption
	// ConfigureHTTP, if set, adjusts the HTTP server before it starts.
	ConfigureHTTP func(*http.Server)
}

// WebSocketConfig configures WebSocket connections. See edge.WebSocketConfig.
type WebSocketConfig struct {
	Disabled       bool
	MaxConnections int
	OutboxBytes    int
	PingInterval   time.Duration
	IdleTimeout    time.Duration
	WriteTimeout   time.Duration
}

// Service is one gRPC service with its HTTP mapping. See edge.Service.
type Service struct {
	Register  func(grpc.ServiceRegistrar)
	OpenAPI   []byte
	Pages     fs.FS
	PagesPath string
}

// CheckProxies returns an error if an entry of list is not valid in Config.TrustedProxies.
func CheckProxies(list []string) error {
	_, err := parseProxies(list)
	return err
}

// CheckAccessLog returns an error if mode is not valid as Config.AccessLog.
func CheckAccessLog(mode string) error {
	_, err := newAccessLog(mode, nil)
	return err
}
