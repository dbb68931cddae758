package tunnel

import (
	"crypto/tls"
	"crypto/x509"
	"errors"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// identity is the node's certificate and trusted CAs. It is nil without TLS.
type identity struct {
	name  string
	files *reload.Files[*reload.TLS]
}

func (c Config) identity() (*identity, error) {
	if !c.secured() {
		return nil, nil // nil means that TLS is off
	}
	files, err := reload.OpenTLS(reload.TLSFiles{Cert: c.CertFile, Key: c.KeyFile, CA: c.CAFile, DNSName: c.Name}, c.Logger)
	if err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "tunnel: TLS: %w", err)
	}
	return &identity{name: c.Name, files: files}, nil
}

// server returns the listener's TLS configuration, which requires a client certificate from a node
// of the same platform.
func (i *identity) server() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			now := i.files.Get()
			return &tls.Config{
				MinVersion: tls.VersionTLS13, Certificates: now.Certificates, NextProtos: []string{"h2"},
				ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: now.CAs, VerifyConnection: i.check,
			}, nil
		},
	}
}

// client returns the TLS configuration for outgoing connections. The built-in verification uses a
// fixed CA pool, so it is replaced by an equivalent check that picks up reloaded CAs on each
// handshake.
func (i *identity) client() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: i.name,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &i.files.Get().Certificates[0], nil
		},
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection checks the certificate instead
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 {
				return errors.New("the node presented no certificate")
			}
			intermediates := x509.NewCertPool()
			for _, c := range s.PeerCertificates[1:] {
				intermediates.AddCert(c)
			}
			_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{
				Roots: i.files.Get().CAs, Intermediates: intermediates, DNSName: i.name,
				KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
			})
			return err
		},
	}
}

// check rejects certificates issued for another platform. crypto/tls has already verified the
// chain.
func (i *identity) check(s tls.ConnectionState) error {
	if len(s.PeerCertificates) == 0 {
		return errors.New("the caller presented no certificate")
	}
	return s.PeerCertificates[0].VerifyHostname(i.name)
}
