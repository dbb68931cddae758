package reload

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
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
	// Expiring maps Cert and CA to the certificate whose expiry makes that file useless.
	Expiring map[string]*x509.Certificate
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
	out := &TLS{Expiring: map[string]*x509.Certificate{}}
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
	byExpiry := func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
	chain := certificatesIn(contents[f.Cert])
	if f.CA != "" {
		authorities := certificatesIn(contents[f.CA])
		if len(authorities) == 0 {
			return nil, fmt.Errorf("the CA file %s contains no certificate", f.CA)
		}
		out.CAs = x509.NewCertPool()
		var issuers []*x509.Certificate
		for _, ca := range authorities {
			out.CAs.AddCert(ca)
			if len(chain) > 0 && chain[len(chain)-1].CheckSignatureFrom(ca) == nil {
				issuers = append(issuers, ca)
			}
		}
		// A bundle may keep authorities that are retired. The only one known to be in use is that of the own certificate.
		if len(issuers) == 0 {
			issuers = authorities
		}
		out.Expiring[f.CA] = slices.MaxFunc(issuers, byExpiry)
	}
	if len(chain) > 0 {
		out.Expiring[f.Cert] = slices.MinFunc(chain, byExpiry)
	}
	return out, nil
}

// certificatesIn skips all PEM blocks that are not valid certificates, as crypto/x509 does for a pool.
func certificatesIn(file []byte) (certificates []*x509.Certificate) {
	for block, rest := pem.Decode(file); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			certificates = append(certificates, c)
		}
	}
	return certificates
}
