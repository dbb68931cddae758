package devpostgres

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
)

// Secure configures a server that accepts only TLS connections. Roles authenticate with a password
// (SCRAM) or a client certificate.
type Secure struct {
	// Cert and Key are the PEM files of the server's certificate, which must be valid for its
	// listen address. CA is the PEM file of the authority that signs both server and client
	// certificates.
	Cert, Key, CA string
	// Certificates lists the roles that must authenticate with a certificate instead of a password.
	// The certificate's common name must be the role name.
	Certificates []string
}

// query returns the DSN query string that verifies the server against CA.
func (c *Secure) query() string {
	return url.Values{"sslmode": {"verify-full"}, "sslrootcert": {c.CA}}.Encode()
}

// prepare copies the TLS files into a directory owned by the server's user, because PostgreSQL
// rejects a key that others can read. It also writes pg_hba.conf.
func (c *Secure) prepare(s *Server) error {
	dir := s.tlsDir()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := s.owner.own(dir); err != nil {
		return err
	}
	var hba strings.Builder
	for _, role := range c.Certificates {
		fmt.Fprintf(&hba, "hostssl all \"%s\" samehost cert\n", role)
	}
	hba.WriteString("hostssl all all samehost scram-sha-256\n")
	files := map[string][]byte{"pg_hba.conf": []byte(hba.String())}
	for name, from := range map[string]string{"server.crt": c.Cert, "server.key": c.Key, "ca.crt": c.CA} {
		raw, err := os.ReadFile(from)
		if err != nil {
			return err
		}
		files[name] = raw
	}
	for name, content := range files {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			return err
		}
		if err := s.owner.own(path); err != nil {
			return err
		}
	}
	return nil
}

func (s *Server) tlsDir() string { return filepath.Join(s.dir, "tls") }

func (s *Server) secureSettings() map[string]string {
	dir := s.tlsDir()
	return map[string]string{
		"ssl": "on", "ssl_cert_file": filepath.Join(dir, "server.crt"), "ssl_key_file": filepath.Join(dir, "server.key"),
		"ssl_ca_file": filepath.Join(dir, "ca.crt"), "hba_file": filepath.Join(dir, "pg_hba.conf"),
	}
}
