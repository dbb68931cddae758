package tunnel

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// identity is the node's certificate and trusted CAs. It is nil without TLS.
type identity struct {
	name  string
	files *reload.Files[*credentials]
}

type credentials struct {
	own  tls.Certificate
	pool *x509.CertPool
}

func (c Config) identity() (*identity, error) {
	if !c.secured() {
		return nil, nil //nolint:nilnil // nil means that TLS is off
	}
	files, err := reload.Open([]string{c.CertFile, c.KeyFile, c.CAFile}, nil, c.Logger, func(contents [][]byte) (*credentials, error) {
		own, err := tls.X509KeyPair(contents[0], contents[1])
		if err != nil {
			return nil, err
		}
		if own.Leaf == nil || own.Leaf.VerifyHostname(c.Name) != nil {
			return nil, fmt.Errorf("the certificate is not valid for platform %[1]s: it needs the DNS name %[1]s", c.Name)
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(contents[2]) {
			return nil, errors.New("the CA file contains no certificate")
		}
		return &credentials{own: own, pool: pool}, nil
	})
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
				MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{now.own}, NextProtos: []string{"h2"},
				ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: now.pool, VerifyConnection: i.check,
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
			own := i.files.Get().own
			return &own, nil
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
				Roots: i.files.Get().pool, Intermediates: intermediates, DNSName: i.name,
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
