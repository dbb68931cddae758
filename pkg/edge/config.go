package edge

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Config configures a Server. The platform derives that of its own edge from the platform file and the command line.
// Fields that are left zero take their default values.
type Config struct {
	// HTTPAddr is the host:port on which to serve REST, Connect, gRPC-Web and WebSockets. Port 0 picks
	// a free port. Default 127.0.0.1:0.
	HTTPAddr string
	// GRPCAddr is the host:port on which to serve gRPC. Default 127.0.0.1:0.
	GRPCAddr string
	// MaxRequestBytes limits the size of an HTTP body, a frame or a serialized gRPC
	// request. It also applies after decompression. Default 1 MiB. A higher value raises the limits of a response
	// (16 MiB) and of all unsent responses (128 MiB) in proportion.
	MaxRequestBytes int
	// MaxInFlight limits concurrent requests across all protocols. Further requests fail with
	// RESOURCE_EXHAUSTED. Default 4096.
	MaxInFlight int
	// Callers sets per-caller limits; see platformv1.CallerLimit. A caller's share applies separately to each of
	// MaxInFlight, MaxSubscriptions, WebSocket.MaxConnections and the memory for messages. By default, only end users are limited.
	Callers []*platformv1.CallerLimit
	// Clock is the time source for rate limits, and for the dates of the clients' idempotency keys. Default time.Now.
	Clock func() time.Time
	// DefaultTimeout applies to requests that have no deadline, and is the longest timeout that an end user can
	// get. Default 30 s.
	DefaultTimeout time.Duration
	// DrainDelay is the time for which a stopping server keeps accepting requests while its health
	// checks report not serving, so that load balancers can react. It does not apply if they report
	// that already. Default 0.
	DrainDelay time.Duration
	// DrainTimeout limits how long a stopping server waits for running requests once DrainDelay has
	// passed. Default 10 s.
	DrainTimeout time.Duration
	// AllowedOrigins lists the origins (scheme://host[:port]) from which browsers may call the edge
	// over HTTP and WebSocket. "*" allows any origin. The edge's own origin is always allowed.
	// A cookie identifies a caller only at that origin, and at those that are listed by name.
	AllowedOrigins []string
	// Hosts lists additional values that are accepted in the Host header. To prevent DNS rebinding,
	// a server that listens on loopback without an Authenticator accepts only local names, these
	// hosts and the hosts in AllowedOrigins. Other servers ignore Hosts.
	Hosts []string
	// WebSocket configures connections to /v1/ws.
	WebSocket WebSocketConfig
	// RESTDisabled turns off the services' HTTP routes. The HTTP address still
	// serves Connect, gRPC-Web, WebSockets, health checks and Frontend.
	RESTDisabled bool
	// MaxSubscriptions limits the number of open subscriptions across all protocols. A subscription is a call of a
	// streaming method that has the option "subscription". Default 10,000.
	MaxSubscriptions int
	// SlowReader limits how long a send may block because the client is not reading. After that
	// time, the server ends the subscription. If a gRPC message is still unsent WebSocket.WriteTimeout later, the server closes
	// the connection, unless it comes from one of TrustedProxies. Default 30 s.
	SlowReader time.Duration
	// Keepalive configures pings and connection lifetimes for HTTP and gRPC.
	Keepalive KeepaliveConfig
	// AccessLog selects the requests to log at level Info: "off", "failed", "all", or "1/N" for all
	// failures and one in N successes. By default, all requests are logged at level Debug.
	AccessLog string
	// Frontend, if set, serves the HTTP paths that the API does not claim; see package frontend. The API claims its
	// routes, and every path whose first segment is that of a method's path, such as /v1. The server does not
	// authenticate the other requests, and limits only the size of their bodies and the time to send them.
	Frontend http.Handler
	// Wrap, if set, is middleware around the HTTP handler for the methods, routes and Frontend. It runs before the edge
	// authenticates or limits a request. It does not see the gRPC address, WebSockets or the health checks. It turns
	// off rkcy.edge.v1.QueueService, whose calls it could not see either, so browsers send one write at a time.
	Wrap func(api http.Handler) http.Handler
	// Authenticator, if set, identifies callers. The server rejects a caller that cannot be
	// identified or whose role is too low, and an end user unless the method has the option end_users. If nil,
	// anyone who can reach the server has full access.
	Authenticator Authenticator
	// Concerns lists the application's Concerns, whose visibility rules apply to every response to an end user.
	// For a Concern that is not listed, the rule in its .proto file applies; if that rule needs a predicate, it
	// hides every instance. If the services' .proto files declare memberships, their Concern must be listed.
	Concerns []platform.Concern
	// CheckCall, if set, can refuse a call by returning a txn.Error, for example to ban a user. It runs after
	// authorization, and again for each message of a stream. method has the form "/package.Service/Method", or is a
	// slash and the pattern of a route. It is called concurrently, and must not block: other calls wait for it.
	CheckCall func(caller txn.Caller, method string) error
	// ObserveCall, if set, is called after each authenticated call, for example to record metrics. Like CheckCall, it is
	// called concurrently, and must not block.
	ObserveCall func(caller txn.Caller, method string, code codes.Code, took time.Duration)
	// Interceptors wrap every unary method on every protocol. With any interceptor, each call of a generated method needs
	// a goroutine, a context and decoded messages, so prefer CheckCall and ObserveCall.
	// The first interceptor is the outermost. Interceptors run after authorization, so they
	// never see unauthorized callers, and see internal methods only through the tunnel. They have access to the
	// principal, the decoded request and the response, and can reject a request by returning a
	// txn.Error. The visibility rules apply to the response that they return.
	Interceptors []grpc.UnaryServerInterceptor
	// StreamInterceptors is the equivalent of Interceptors for streaming methods.
	StreamInterceptors []grpc.StreamServerInterceptor
	// TrustedProxies lists the addresses or CIDR ranges, such as 10.0.0.0/8, whose X-Forwarded-For
	// header is trusted. The header is ignored from all other peers. Never list a TCP load balancer, which passes
	// on whatever a client has written. See ClientAddr.
	TrustedProxies []string
	// TLS, if set, enables TLS on both addresses.
	TLS TLSConfig
	// Store configures the store, which opens on first use. Its logger defaults to the server's.
	Store store.Config
	// Cluster, if set, makes the server a member of a cluster. See Server.Members.
	Cluster *ClusterConfig
	// Tunnel, if set, lets the members of the cluster call each other. See Server.Tunnel.
	Tunnel *TunnelConfig
	// TracerProvider, if set, receives a span for each request.
	TracerProvider trace.TracerProvider
	// MeterProvider, if set, receives request metrics.
	MeterProvider metric.MeterProvider
	// Logger receives the access log and errors. By default they are discarded.
	Logger *slog.Logger
}

// WebSocketConfig configures WebSocket connections. Config.MaxRequestBytes and Config.MaxInFlight
// apply to their requests too. MaxConnections, OutboxBytes, IdleTimeout and WriteTimeout also apply to the gRPC
// streams that calls share, which are counted separately.
type WebSocketConfig struct {
	// Disabled turns off the WebSocket endpoint, and rkcy.edge.v1.QueueService, which also carries frames over HTTP.
	Disabled bool
	// MaxConnections limits the number of open WebSockets. Default 10,000.
	MaxConnections int
	// OutboxBytes limits the total size of the responses queued for one connection. If it is
	// exceeded, the connection is closed with code 1013. Default 8 MiB.
	OutboxBytes int
	// PingInterval is the time between pings that check whether the client is alive. It is also the interval at
	// which the credentials of WebSockets, and of streams on any protocol, are verified again. Default 30 s.
	PingInterval time.Duration
	// IdleTimeout is the time after which a connection with no incoming frames and no pending
	// requests is closed with code 1001. Default 10 min.
	IdleTimeout time.Duration
	// WriteTimeout limits the time to write one frame, and to receive the reply to a ping. Default
	// 10 s.
	WriteTimeout time.Duration
}

// Validate returns an error that lists every invalid field.
func (c Config) Validate() error { return c.server().Validate() }

// server returns the configuration of the implementation.
func (c Config) server() server.Config {
	out := server.Config{
		Config: dispatch.Config{
			HTTPAddr:           c.HTTPAddr,
			MaxRequestBytes:    c.MaxRequestBytes,
			MaxInFlight:        c.MaxInFlight,
			Callers:            c.Callers,
			Clock:              c.Clock,
			DefaultTimeout:     c.DefaultTimeout,
			DrainDelay:         c.DrainDelay,
			DrainTimeout:       c.DrainTimeout,
			AllowedOrigins:     c.AllowedOrigins,
			Hosts:              c.Hosts,
			WebSocket:          dispatch.WebSocketConfig(c.WebSocket),
			RESTDisabled:       c.RESTDisabled,
			MaxSubscriptions:   c.MaxSubscriptions,
			SlowReader:         c.SlowReader,
			AccessLog:          c.AccessLog,
			Frontend:           c.Frontend,
			Wrap:               c.Wrap,
			Authenticator:      c.Authenticator,
			CheckCall:          c.CheckCall,
			ObserveCall:        c.ObserveCall,
			Interceptors:       c.Interceptors,
			StreamInterceptors: c.StreamInterceptors,
			TrustedProxies:     c.TrustedProxies,
			TracerProvider:     c.TracerProvider,
			MeterProvider:      c.MeterProvider,
			Logger:             c.Logger,
		},
		GRPCAddr:  c.GRPCAddr,
		Keepalive: server.KeepaliveConfig(c.Keepalive),
		Concerns:  c.Concerns,
		TLSFiles:  reload.TLSFiles{Cert: c.TLS.CertFile, Key: c.TLS.KeyFile, CA: c.TLS.ClientCAFile},
		Store:     c.Store,
		Cluster:   (*server.ClusterConfig)(c.Cluster),
	}
	if t := c.Tunnel; t != nil {
		out.Tunnel = &peers.TunnelConfig{Listen: t.Addr, Cert: t.CertFile, Key: t.KeyFile, CA: t.CAFile}
	}
	return out
}

// Authenticator identifies callers. *auth.Authenticator implements it. Its methods are called
// concurrently.
type Authenticator interface {
	// Authenticate returns the caller's principal, or a txn.Error if the caller cannot be
	// identified.
	Authenticate(ctx context.Context, c auth.Credentials) (auth.Principal, error)
	// Now returns the current time, against which Principal.Expires is compared.
	Now() time.Time
}
