package deploy

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// clientRules is the pg_hba.conf of a database that other machines can reach. Its socket is private to its container.
const clientRules = "local all all trust\nhostssl all all all scram-sha-256 clientcert=verify-ca\n"

// newCertificate completes a template, and returns the certificate and its new key in PEM. Without an issuer, the
// certificate signs itself.
func newCertificate(template *x509.Certificate, issuer *tls.Certificate) (string, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", err
	}
	template.NotBefore, template.NotAfter = time.Now().AddDate(0, 0, -1), time.Now().AddDate(10, 0, 0)
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, &key.PublicKey, issuer.PrivateKey)
	if err != nil {
		return "", err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return "", err
	}
	// pgx looks for the key only in the first block of a file.
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})) + string(encodeCertificate(certificate)), nil
}

func encodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// peerTemplate describes a certificate for both ends of a connection.
func peerTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
}

// newTunnelCertificate returns a certificate and its key in PEM. All processes share it, so it is its own authority.
func newTunnelCertificate(dnsName string) (string, error) {
	template := peerTemplate(dnsName)
	template.DNSNames = []string{dnsName}
	return newCertificate(template, nil)
}

// newAuthority returns the content of authorityFile.
func newAuthority(name string) (string, error) {
	return newCertificate(&x509.Certificate{
		Subject:  pkix.Name{CommonName: name + " authority"},
		KeyUsage: x509.KeyUsageCertSign, IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true,
	}, nil)
}

func loadAuthority() (tls.Certificate, error) {
	path := filepath.Join(secretsDir, authorityFile)
	text, err := reload.ReadText(path)
	if err != nil {
		return tls.Certificate{}, err
	}
	authority, err := tls.X509KeyPair(text, text)
	if err != nil {
		return authority, fmt.Errorf("%s: %w", path, err)
	}
	return authority, nil
}

// network identifies the addresses of the servers and their authority. When it changes, they need new certificates,
// and every container must restart. It is "" for a server that listens only on loopback.
func (p *project) network() string {
	if !p.usesTLS() {
		return ""
	}
	authority, err := loadAuthority()
	if err != nil { // a deployment creates the file, and certificates reports any other error
		return "unknown"
	}
	sum := sha256.Sum256(authority.Leaf.Raw)
	return fmt.Sprintf("%s/%x", strings.Join(p.addresses(""), ","), sum[:8])
}

// certificates returns the files that stack/tls.yaml names.
func (p *project) certificates() (map[string][]byte, error) {
	authority, err := loadAuthority()
	if err != nil {
		return nil, err
	}
	template := peerTemplate(p.name)
	for _, s := range p.Servers {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(s.Address))
	}
	certificate, err := newCertificate(template, &authority)
	return map[string][]byte{
		"ca.pem": encodeCertificate(authority.Leaf.Raw), "server.pem": []byte(certificate), "pg_hba.conf": []byte(clientRules),
	}, err
}

// certify gives a server its certificates, if it needs any.
func (p *project) certify(ctx context.Context, e engine) error {
	if !p.usesTLS() {
		return nil
	}
	all, err := p.certificates()
	if err != nil {
		return err
	}
	archive, err := archiveOf(all, 0o640)
	if err != nil {
		return err
	}
	// stack/tls.yaml explains the owner. Some engines give a new volume to the image's user, not to root.
	return e.reading(bytes.NewReader(archive)).once(ctx, "--user", "0:999", "--cap-add", "DAC_OVERRIDE",
		"--entrypoint", "sh", "cli", "-c", embedded("stack/secrets.sh"), "secrets.sh", "certify", p.network())
}
