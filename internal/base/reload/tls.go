package reload

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"slices"
)

// TLSFiles names the PEM files of one side of a TLS connection. Any of them may be empty.
type TLSFiles struct {
	// Cert has the own certificate and any intermediates, and Key its private key.
	Cert, Key string
	// CA has the authorities that verify the other side.
	CA string
	// DNSName, if set, is a name for which Cert must be valid.
	DNSName string
}

// TLS holds the contents of TLSFiles.
type TLS struct {
	// Certificates is empty without a key.
	Certificates []tls.Certificate
	// CAs is nil without a CA file.
	CAs *x509.CertPool
}

// OpenTLS reads the files. logger may be nil.
func OpenTLS(f TLSFiles, logger *slog.Logger) (*Files[*TLS], error) {
	paths := slices.DeleteFunc([]string{f.Cert, f.Key, f.CA}, func(path string) bool { return path == "" })
	return Open(paths, nil, logger, func(contents [][]byte) (*TLS, error) {
		byPath := map[string][]byte{}
		for i, path := range paths {
			byPath[path] = contents[i]
		}
		return f.parse(byPath)
	})
}

func (f TLSFiles) parse(contents map[string][]byte) (*TLS, error) {
	out := &TLS{}
	if f.Key != "" {
		own, err := tls.X509KeyPair(contents[f.Cert], contents[f.Key])
		if err != nil {
			return nil, err
		}
		if f.DNSName != "" && (own.Leaf == nil || own.Leaf.VerifyHostname(f.DNSName) != nil) {
			return nil, fmt.Errorf("the certificate needs the DNS name %s", f.DNSName)
		}
		out.Certificates = []tls.Certificate{own}
	}
	if f.CA != "" {
		out.CAs = x509.NewCertPool()
		if !out.CAs.AppendCertsFromPEM(contents[f.CA]) {
			return nil, fmt.Errorf("the CA file %s contains no certificate", f.CA)
		}
	}
	return out, nil
}
