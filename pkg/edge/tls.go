package edge

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// TLSConfig names the files used for TLS. The server reloads them when they change; existing
// connections are not affected.
type TLSConfig struct {
	// CertFile is a PEM file with the server's certificate and any intermediates. If it is empty,
	// TLS is off.
	CertFile string
	// KeyFile is a PEM file with the private key for CertFile.
	KeyFile string
	// ClientCAFile is a PEM file of CA certificates. If it is set, clients must present a
	// certificate signed by one of these CAs.
	ClientCAFile string
}

// Enabled reports whether TLS is configured.
func (c TLSConfig) Enabled() bool { return c.CertFile != "" }

// Validate returns an error if a required file name is missing.
func (c TLSConfig) Validate() error {
	switch {
	case (c.CertFile == "") != (c.KeyFile == ""):
		return errors.New("TLS: CertFile and KeyFile must be set together")
	case c.ClientCAFile != "" && c.CertFile == "":
		return errors.New("TLS: ClientCAFile needs CertFile and KeyFile")
	}
	return nil
}

// load returns the listeners' TLS configuration, or nil if TLS is off.
func (c TLSConfig) load(logger *slog.Logger) (*tls.Config, error) {
	if !c.Enabled() {
		return nil, nil //nolint:nilnil // nil means that TLS is off
	}
	paths := []string{c.CertFile, c.KeyFile}
	if c.ClientCAFile != "" {
		paths = append(paths, c.ClientCAFile)
	}
	files, err := reload.Open(paths, nil, logger, serverTLS)
	if err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	outer := files.Get().Clone()
	outer.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return files.Get(), nil }
	return outer, nil
}

// serverTLS builds a TLS configuration from the contents of CertFile, KeyFile and, optionally,
// ClientCAFile.
func serverTLS(contents [][]byte) (*tls.Config, error) {
	cert, err := tls.X509KeyPair(contents[0], contents[1])
	if err != nil {
		return nil, err
	}
	cfg := &tls.Config{
		Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12,
		NextProtos: []string{"h2", "http/1.1"}, // WebSockets need HTTP/1.1
	}
	if len(contents) > 2 {
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(contents[2]) {
			return nil, errors.New("the client CA file contains no certificate")
		}
		cfg.ClientCAs, cfg.ClientAuth = pool, tls.RequireAndVerifyClientCert
	}
	return cfg, nil
}
