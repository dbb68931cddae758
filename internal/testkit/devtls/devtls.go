// Package devtls creates certificates for tests. It must not import other project packages.
package devtls

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Authority is a certificate authority (CA). Its certificates are valid for one day.
type Authority struct {
	// Dir holds all generated files. CertFile is the path of the CA certificate.
	Dir, CertFile string
	// Expires, if set, is the end of the certificates that it issues from now on.
	Expires time.Time

	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// Files holds the paths of a PEM certificate and its PKCS #8 private key.
type Files struct{ Cert, Key string }

// New creates an authority that writes its files to dir.
func New(dir string) (*Authority, error) {
	a := &Authority{Dir: dir}
	files, err := a.sign("authority", &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	a.CertFile = files.Cert
	return a, err
}

// Server issues a certificate for localhost and 127.0.0.1, replacing any certificate with the same
// name.
func (a *Authority) Server(name string) (Files, error) {
	return a.both(name, &x509.Certificate{DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}})
}

// Node issues a server and client certificate for a DNS name.
func (a *Authority) Node(name, dns string) (Files, error) {
	return a.both(name, &x509.Certificate{DNSNames: []string{dns}})
}

// both signs a certificate that is valid for both server and client authentication.
func (a *Authority) both(name string, template *x509.Certificate) (Files, error) {
	template.KeyUsage, template.ExtKeyUsage = x509.KeyUsageDigitalSignature,
		[]x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	return a.sign(name, template)
}

// Client issues a client certificate with the given common name.
func (a *Authority) Client(name string) (Files, error) {
	return a.sign(name, &x509.Certificate{
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
}

// Pool returns a certificate pool containing the CA.
func (a *Authority) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(a.cert)
	return pool
}

func (a *Authority) sign(name string, template *x509.Certificate) (Files, error) {
	files := Files{Cert: filepath.Join(a.Dir, name+".crt"), Key: filepath.Join(a.Dir, name+".key")}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return files, err
	}
	serial, err := rand.Int(rand.Reader, big.NewInt(1<<60))
	if err != nil {
		return files, err
	}
	template.SerialNumber, template.Subject = serial, pkix.Name{CommonName: name}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), cmp.Or(a.Expires, time.Now().Add(24*time.Hour))
	parent, signer := a.cert, a.key
	if parent == nil {
		parent, signer = template, key
	}
	raw, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, signer)
	if err != nil {
		return files, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return files, err
	}
	if a.cert == nil {
		a.cert, err = x509.ParseCertificate(raw)
		if err != nil {
			return files, err
		}
		a.key = key
	}
	return files, errors.Join(Put(files.Key, "PRIVATE KEY", private), Put(files.Cert, "CERTIFICATE", raw))
}

// Put atomically replaces a PEM file, as certificate renewal tools do.
func Put(path, kind string, content []byte) error {
	if err := os.WriteFile(path+".new", pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}), 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
