package deploy

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

const (
	// secretsDir holds the files that the containers find in /secrets. Git and the image's build ignore it.
	secretsDir = "secrets"
	// adminKeyFile is the first admin's API key. It is not in secretsDir, because the servers need only its hash.
	adminKeyFile = "admin.key"
)

// Files in secretsDir.
const (
	postgresPasswordFile = "postgres.password"
	// backupsPasswordFile encrypts the backups in the bucket.
	backupsPasswordFile = "backups.password"
	// authorityFile signs the certificate of Kafka, PostgreSQL and their clients.
	authorityFile = "authority.pem"
	// bucketIDFile and bucketSecretFile are the bucket's access key, which the user provides.
	bucketIDFile, bucketSecretFile = "bucket.id", "bucket.secret"
)

// checkBucketKey returns an error if there is a bucket, but no key for it. restic would look for one elsewhere.
func (p *project) checkBucketKey() error {
	if p.Backups.Bucket == "" {
		return nil
	}
	for _, name := range []string{bucketIDFile, bucketSecretFile} {
		path := filepath.Join(secretsDir, name)
		text, err := reload.ReadText(path)
		if err == nil && len(strings.Fields(string(text))) != 1 {
			err = fmt.Errorf("%s must have one word", path)
		}
		if err != nil {
			return fmt.Errorf("%w; put the ID of the bucket's access key into %s/%s, and its secret into %[2]s/%[4]s",
				err, secretsDir, bucketIDFile, bucketSecretFile)
		}
	}
	return nil
}

// createSecrets creates the secrets that are missing, and returns their paths. It never changes one.
func (p *project) createSecrets() (created []string, err error) {
	if err := os.MkdirAll(secretsDir, 0o700); err != nil {
		return nil, err
	}
	secrets := []struct {
		name     string
		generate func() (string, error)
	}{
		{postgresPasswordFile, newPassword},
		{backupsPasswordFile, newPassword},
		{"api-keys.txt", newAdminKey},
		{"accounts.key", newRandomKey},
		{"gossip.keys", newRandomKey},
		{"tunnel.pem", func() (string, error) { return newTunnelCertificate(p.name + ".prod") }},
		{authorityFile, func() (string, error) { return newAuthority(p.name) }},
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

func newPassword() (string, error) { return rand.Text(), nil }

func newRandomKey() (string, error) {
	key := make([]byte, 32)
	_, _ = rand.Read(key) // never fails
	return base64.StdEncoding.EncodeToString(key), nil
}
