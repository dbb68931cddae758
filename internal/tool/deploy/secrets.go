package deploy

import (
	"archive/tar"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

const (
	// secretsDir holds the files that the containers find in /secrets. Git and the image's build ignore it.
	secretsDir = "secrets"
	// adminKeyFile is the first admin's API key. It is not in secretsDir, because the servers need only its hash.
	adminKeyFile = "admin.key"
)

// createSecrets creates the secrets that are missing, and returns their paths. It never changes one.
func (p *project) createSecrets() (created []string, err error) {
	if err := os.MkdirAll(secretsDir, 0o700); err != nil {
		return nil, err
	}
	secrets := []struct {
		name     string
		generate func() (string, error)
	}{
		{"postgres.password", func() (string, error) { return rand.Text(), nil }},
		{"api-keys.txt", newAdminKey},
		{"accounts.key", newRandomKey},
		{"gossip.keys", newRandomKey},
		{"tunnel.pem", func() (string, error) { return newTunnelCertificate(p.name + ".prod") }},
	}
	for _, s := range secrets {
		path := filepath.Join(secretsDir, s.name)
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		text, err := s.generate()
		if err != nil {
			return nil, err
		}
		if err := writeNew(path, text); err != nil {
			return nil, err
		}
		created = append(created, path)
	}
	return created, nil
}

// writeNew writes a line to a new file that only its owner can read.
func writeNew(path, line string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(line + "\n")
	return errors.Join(err, f.Close())
}

// newAdminKey writes adminKeyFile, and returns the line with which edges accept that key.
func newAdminKey() (string, error) {
	key, line, err := auth.NewKey("admin", auth.Admin)
	if err != nil {
		return "", err
	}
	return line, writeNew(adminKeyFile, key)
}

func newRandomKey() (string, error) {
	key := make([]byte, 32)
	_, _ = rand.Read(key) // never fails
	return base64.StdEncoding.EncodeToString(key), nil
}

// newTunnelCertificate returns a certificate and its key in PEM. All processes share it, so it is its own authority.
func newTunnelCertificate(dnsName string) (string, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", err
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: dnsName},
		DNSNames:    []string{dnsName},
		NotBefore:   time.Now().AddDate(0, 0, -1),
		NotAfter:    time.Now().AddDate(10, 0, 0),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return "", err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return "", err
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})) +
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})), nil
}

// installSecrets is the script that puts an archive of secretsDir into the volume. The running program reloads some of the
// files, so each is replaced by a rename. The database has only ever read its password once, so that identifies the set.
//
//nolint:gosec // a script, not a credential
const installSecrets = `
cd /secrets
rm -rf .new && mkdir .new
trap 'rm -rf .new' EXIT
tar -x -m -C .new
if [ -e postgres.password ] && ! cmp -s postgres.password .new/postgres.password; then
	echo "This server was deployed with other secrets. Replace secrets/ and admin.key with those of whoever deployed it." >&2
	exit 1
fi
sync -f .
find .new -mindepth 1 -maxdepth 1 -exec mv -f -t . {} +
sync -f .
`

// upload runs a script on a server, with a tar archive of a directory as its input.
func upload(ctx context.Context, e engine, dir, script string) error {
	r, w := io.Pipe()
	written := make(chan error, 1)
	go func() {
		archive := tar.NewWriter(w)
		err := errors.Join(archive.AddFS(os.DirFS(dir)), archive.Close())
		_ = w.CloseWithError(err)
		written <- err
	}()
	err := e.shell(ctx, script, r)
	_ = r.Close() // the script may have failed before it has read everything
	if failed := <-written; !errors.Is(failed, io.ErrClosedPipe) {
		return errors.Join(failed, err)
	}
	return err
}
