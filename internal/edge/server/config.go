package server

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/base/weborigin"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/service"
)

// Config configures a Server. Fields without a comment are documented in edge.Config.
type Config struct {
	// Config configures the gateway. The server sets its fields Server, Rules, Tokens, TLS, GRPCOptions and ConfigureHTTP.
	dispatch.Config
	GRPCAddr  string
	Keepalive KeepaliveConfig
	Concerns  []rkcyimpl.Concern
	TLSFiles  reload.TLSFiles
	Store     store.Config
	// DevelopmentDir is service.Host.DevelopmentDir.
	DevelopmentDir string
	// Reader reads instances. By default, it does so in transactions. It is also the default source of Members.
	Reader *reads.Reader
	// Reads is service.Host.Reads.
	Reads service.Reads
	// IssuerNames lists the issuers whose tokens the Authenticator accepts.
	IssuerNames []string

	// Cluster and Tunnel make the server run the gossip and the tunnel itself.
	Cluster *ClusterConfig
	Tunnel  *peers.TunnelConfig
	// Peers and ID are set instead by a node, which runs them for all its roles, and for longer than the server.
	Peers *peers.Peers
	ID    string
}

func webSocketDefaults(c dispatch.WebSocketConfig) dispatch.WebSocketConfig {
	if c.MaxConnections == 0 {
		c.MaxConnections = 10_000
	}
	if c.OutboxBytes == 0 {
		c.OutboxBytes = 8 << 20
	}
	if c.PingInterval == 0 {
		c.PingInterval = 30 * time.Second
	}
	if c.IdleTimeout == 0 {
		c.IdleTimeout = 10 * time.Minute
	}
	if c.WriteTimeout == 0 {
		c.WriteTimeout = 10 * time.Second
	}
	return c
}

// WithDefaults returns a copy of c with zero fields set to their defaults.
func (c Config) WithDefaults() Config {
	if c.HTTPAddr == "" {
		c.HTTPAddr = "127.0.0.1:0"
	}
	if c.GRPCAddr == "" {
		c.GRPCAddr = "127.0.0.1:0"
	}
	if c.MaxRequestBytes == 0 {
		c.MaxRequestBytes = defaults.RequestBytes
	}
	if c.MaxInFlight == 0 {
		c.MaxInFlight = defaults.RequestsInFlight
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if c.DefaultTimeout == 0 {
		c.DefaultTimeout = txnstate.DefaultTimeout
	}
	if c.DrainTimeout == 0 {
		c.DrainTimeout = 10 * time.Second
	}
	c.WebSocket = webSocketDefaults(c.WebSocket)
	c.Keepalive = c.Keepalive.withDefaults(c.DefaultTimeout)
	if c.MaxSubscriptions == 0 {
		c.MaxSubscriptions = 10_000
	}
	if c.SlowReader == 0 {
		c.SlowReader = 30 * time.Second
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Runner == nil {
		c.Runner = noRunner{}
	}
	if c.Store.Logger == nil {
		c.Store.Logger = c.Logger
	}
	return c
}

// Validate returns an error that lists every invalid field.
func (c Config) Validate() error {
	var errs []error
	for _, a := range []struct{ name, addr string }{{"HTTPAddr", c.HTTPAddr}, {"GRPCAddr", c.GRPCAddr}} {
		if a.addr == "" {
			continue
		}
		if _, _, err := net.SplitHostPort(a.addr); err != nil {
			errs = append(errs, fmt.Errorf("%s %q is not host:port", a.name, a.addr))
		}
	}
	for _, n := range []struct {
		name  string
		value int64
	}{
		{"MaxRequestBytes", int64(c.MaxRequestBytes)}, {"MaxInFlight", int64(c.MaxInFlight)},
		{"DefaultTimeout", int64(c.DefaultTimeout)}, {"DrainDelay", int64(c.DrainDelay)}, {"DrainTimeout", int64(c.DrainTimeout)},
		{"MaxSubscriptions", int64(c.MaxSubscriptions)}, {"SlowReader", int64(c.SlowReader)},
		{"WebSocket.MaxConnections", int64(c.WebSocket.MaxConnections)},
		{"WebSocket.OutboxBytes", int64(c.WebSocket.OutboxBytes)}, {"WebSocket.PingInterval", int64(c.WebSocket.PingInterval)},
		{"WebSocket.IdleTimeout", int64(c.WebSocket.IdleTimeout)}, {"WebSocket.WriteTimeout", int64(c.WebSocket.WriteTimeout)},
	} {
		if n.value < 0 {
			errs = append(errs, fmt.Errorf("%s is negative; it must be 0 or greater", n.name))
		}
	}
	errs = append(errs, validateTLS(c.TLSFiles), dispatch.CheckProxies(c.TrustedProxies), dispatch.CheckAccessLog(c.AccessLog),
		c.Keepalive.validate(), c.Store.Validate(), c.validateCluster())
	for _, o := range c.AllowedOrigins {
		if o != "*" && !weborigin.Valid(o) {
			errs = append(errs, fmt.Errorf("AllowedOrigins: %q is not scheme://host[:port]", o))
		}
	}
	return errors.Join(errs...)
}

func validateTLS(c reload.TLSFiles) error {
	switch {
	case (c.Cert == "") != (c.Key == ""):
		return errors.New("TLS: CertFile and KeyFile must be set together")
	case c.CA != "" && c.Cert == "":
		return errors.New("TLS: ClientCAFile needs CertFile and KeyFile")
	}
	return nil
}
