package server

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
)

// gatewayConfig returns the configuration of the server's gateway, with the fields that derive from the rest of Config.
func (s *Server) gatewayConfig() (c dispatch.Config, err error) {
	c = s.cfg.Config
	c.Server = s
	c.GRPCOptions = grpcKeepalive(s.cfg.Keepalive)
	c.ConfigureHTTP = func(web *http.Server) { configureHTTP(s.cfg.Keepalive, web) }
	c.TLS, err = loadTLS(s.cfg.TLSFiles, c.Logger)
	if err != nil {
		return c, err
	}
	c.Rules, err = access.NewRules(s.cfg.Concerns...)
	if c.Members == nil {
		c.Members = memberships.New(c.Rules, s.cfg.Reader.Memberships)
	}
	return c, err
}

// grpcKeepalive returns the gRPC server options for c.
func grpcKeepalive(c KeepaliveConfig) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: c.MinPing, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionAge: c.MaxAge, MaxConnectionAgeGrace: c.MaxAgeGrace, Time: c.PingInterval, Timeout: c.PingTimeout,
		}),
	}
}

// configureHTTP configures the server to serve HTTP/1.1 and HTTP/2. With TLS, clients negotiate HTTP/2
// through ALPN. Without TLS, they must start the connection in HTTP/2 ("prior knowledge").
func configureHTTP(c KeepaliveConfig, web *http.Server) {
	web.IdleTimeout = c.HTTPIdle
	web.Protocols = new(http.Protocols)
	web.Protocols.SetHTTP1(true)
	web.Protocols.SetHTTP2(true)
	web.Protocols.SetUnencryptedHTTP2(true)
	web.HTTP2 = &http.HTTP2Config{
		SendPingTimeout: c.PingInterval, PingTimeout: c.PingTimeout,
		MaxReadFrameSize: 16 << 10, // by default, the 9-byte header of a frame could make net/http allocate 1 MiB
		// A client can fill this buffer with bodies that no handler reads.
		MaxReceiveBufferPerConnection: 256 << 10,
	}
}

// loadTLS returns the listeners' TLS configuration, or nil if TLS is off.
func loadTLS(c reload.TLSFiles, logger *slog.Logger) (*tls.Config, error) {
	if c.Cert == "" {
		return nil, nil // nil means that TLS is off
	}
	files, err := reload.OpenTLS(c, logger)
	if err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	outer := serverTLS(files.Get())
	outer.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return serverTLS(files.Get()), nil }
	return outer, nil
}

func serverTLS(files *reload.TLS) *tls.Config {
	cfg := &tls.Config{
		Certificates: files.Certificates, ClientCAs: files.CAs, MinVersion: tls.VersionTLS12,
		NextProtos: []string{"h2", "http/1.1"}, // WebSockets need HTTP/1.1
	}
	if files.CAs != nil {
		cfg.ClientAuth = tls.RequireAndVerifyClientCert
	}
	return cfg
}
