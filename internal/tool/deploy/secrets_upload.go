package deploy

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// deployedFile, in secretsDir, has the checksums of the secrets as this copy of the directory last deployed them. It
// tells a change that was made here from one that somebody else has deployed since.
const deployedFile = ".deployed"

// checksums maps the path of each secret to its SHA-256 sum.
type checksums map[string]string

// parseChecksums reads the output of sha256sum.
func parseChecksums(text string) checksums {
	sums := checksums{}
	for line := range strings.Lines(text) {
		sum, name, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "  ")
		if name = strings.TrimPrefix(name, "./"); name != "" && !isLitter(name) {
			sums[name] = sum
		}
	}
	return sums
}

func checksumsOf(secrets map[string][]byte) checksums {
	sums := checksums{}
	for name, content := range secrets {
		sums[name] = fmt.Sprintf("%x", sha256.Sum256(content))
	}
	return sums
}

// text returns the checksums in the format of sha256sum.
func (c checksums) text() (text []byte) {
	for _, name := range slices.Sorted(maps.Keys(c)) {
		text = fmt.Appendf(text, "%s  %s\n", c[name], name)
	}
	return text
}

// isLitter reports whether a file in secretsDir is not a secret.
func isLitter(name string) bool { return name == deployedFile || filepath.Base(name) == ".DS_Store" }

// readSecrets returns the content of secretsDir by path.
func readSecrets() (map[string][]byte, error) {
	secrets := map[string][]byte{}
	if _, err := os.Stat(secretsDir); errors.Is(err, fs.ErrNotExist) {
		return secrets, nil
	}
	dir := os.DirFS(secretsDir)
	err := fs.WalkDir(dir, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case strings.ContainsAny(name, "\n\r\\"), name == ".new": // see stack/secrets.sh
			return fmt.Errorf("the name %q is not allowed; rename that file", name)
		case entry.IsDir(), isLitter(name):
			return nil
		}
		secrets[name], err = fs.ReadFile(dir, name)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read %s/: %w", secretsDir, err)
	}
	return secrets, nil
}

// secrets returns the checksums of the server's secrets.
func (e engine) secrets(ctx context.Context) (checksums, error) {
	var out bytes.Buffer
	if err := e.writing(&out).script(ctx, "secrets.sh", "list"); err != nil {
		return nil, fmt.Errorf("list the secrets at %s: %w", e.host, err)
	}
	return parseChecksums(out.String()), nil
}

// checkSecrets returns an error if uploading secretsDir would undo a change that the server with the given index has,
// such as the revocation of a key.
func checkSecrets(index int, theirs checksums) error {
	secrets, err := readSecrets()
	if err != nil {
		return err
	}
	// A copy that has never deployed may only add files, because nothing shows which side is newer.
	text, err := reload.ReadText(filepath.Join(secretsDir, deployedFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	ours, base := checksumsOf(secrets), parseChecksums(string(text))
	names := slices.Concat(slices.Collect(maps.Keys(theirs)), slices.Collect(maps.Keys(ours)))
	slices.Sort(names)
	var problems []string
	for _, name := range slices.Compact(names) {
		path := secretsDir + "/" + name
		switch {
		case ours[name] == theirs[name]:
		case theirs[name] != "" && (name == postgresPasswordFile || name == backupsPasswordFile):
			// The database and the bucket have only ever read these once.
			problems = append(problems, path+" must be the same as on the server")
		case theirs[name] == base[name]: // the change was made here
		case theirs[name] == "":
			problems = append(problems, path+" has been removed from the server; delete it")
		case ours[name] == "":
			problems = append(problems, path+" is missing")
		default:
			problems = append(problems, path+" is different on the server")
		}
	}
	if len(problems) == 0 {
		return nil
	}
	return fmt.Errorf("this copy of %s/ is out of date, and deploying it could bring back a revoked key:\n%s\n"+
		"This command saves your copy, and fetches the server's. Then deploy, and repeat your own changes:\n"+
		"mkdir -p -m 0700 %[1]s backups && cp -R %[1]s backups/secrets-$(date +%%s) && "+
		"go tool rkcy compose --server %[3]d run --rm -T --entrypoint tar cli -c -C /secrets . | tar -x -C %[1]s",
		secretsDir, strings.Join(problems, "\n"), index+1)
}

// uploadSecrets replaces the secrets of all servers. The first server always gets a change first.
func (s *session) uploadSecrets(ctx context.Context, tag string) error {
	secrets, err := readSecrets()
	if err != nil {
		return err
	}
	deployed := checksumsOf(secrets).text()
	secrets[deployedFile] = deployed
	archive, err := archiveOf(secrets, 0o600)
	if err != nil {
		return err
	}
	for i := range s.Servers {
		e := s.on(i, tag)
		if err := e.reading(bytes.NewReader(archive)).script(ctx, "secrets.sh", "install"); err != nil {
			return fmt.Errorf("upload the secrets to %s: %w", e.host, err)
		}
		if err := os.WriteFile(filepath.Join(secretsDir, deployedFile), deployed, 0o600); err != nil {
			return err
		}
		if err := s.certify(ctx, e); err != nil {
			return fmt.Errorf("upload the certificates to %s: %w", e.host, err)
		}
	}
	return nil
}

// archiveOf returns a tar archive of the files.
func archiveOf(contents map[string][]byte, mode int64) ([]byte, error) {
	var out bytes.Buffer
	archive := tar.NewWriter(&out)
	for _, name := range slices.Sorted(maps.Keys(contents)) {
		if err := archive.WriteHeader(&tar.Header{Name: name, Mode: mode, Size: int64(len(contents[name]))}); err != nil {
			return nil, err
		}
		if _, err := archive.Write(contents[name]); err != nil {
			return nil, err
		}
	}
	err := archive.Close()
	return out.Bytes(), err
}
