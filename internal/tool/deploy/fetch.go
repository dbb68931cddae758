package deploy

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	// backupsDir has the backups that were fetched. Git and the image's build ignore it.
	backupsDir = "backups"
	// backupLifetime is how long a fetched backup is kept. The scripts of the stack use the same time.
	backupLifetime = 7 * 24 * time.Hour
	// backupTimeLayout is the name of a regular backup; see stack/backup.sh.
	backupTimeLayout = "2006-01-02T150405Z"
	unfinishedPrefix = ".unfinished-"
)

// manifest is the part of a backup's manifest.json that we need. Package backup defines it, but needs cgo.
type manifest struct {
	Checksums map[string]string `json:"sha256"`
}

func readManifest(dir string) (m manifest, err error) {
	text, err := os.ReadFile(filepath.Join(dir, "manifest.json"))
	if err != nil {
		return m, err
	}
	err = json.Unmarshal(text, &m)
	return m, err
}

// fetchBackup copies a backup from a server to backupsDir, where it appears only once it is complete and verified.
func fetchBackup(ctx context.Context, e engine, name string) error {
	taken, err := time.Parse(backupTimeLayout, name)
	if err != nil {
		return err
	}
	dir := filepath.Join(backupsDir, unfinishedPrefix+name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // it is gone after a success
	var sums map[string]string
	err = pipe(
		func(w io.Writer) error { return e.writing(w).script(ctx, "backup.sh", "send", name) },
		func(r io.Reader) (err error) {
			sums, err = extract(r, dir)
			return err
		})
	if err != nil {
		return err
	}
	m, err := readManifest(dir)
	if err != nil {
		return err
	}
	for file, want := range m.Checksums {
		if sums[file] != want {
			return fmt.Errorf("%s is missing or corrupt", file)
		}
	}
	if err := os.Rename(dir, filepath.Join(backupsDir, name)); err != nil {
		return err
	}
	return expireFetched(taken)
}

// extract writes the files of a flat archive to dir, and returns their checksums.
func extract(r io.Reader, dir string) (map[string]string, error) {
	sums := map[string]string{}
	for archive := tar.NewReader(r); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			_, err = io.Copy(io.Discard, r) // tar pads its output
			return sums, err
		}
		if err != nil {
			return nil, err
		}
		if header.Typeflag != tar.TypeReg {
			continue
		}
		name := filepath.Base(header.Name)
		file, err := os.OpenFile(filepath.Join(dir, name), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return nil, err
		}
		sum := sha256.New()
		_, err = io.Copy(io.MultiWriter(file, sum), archive) //nolint:gosec // the archive is not compressed
		if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
			return nil, err
		}
		sums[name] = fmt.Sprintf("%x", sum.Sum(nil))
	}
}

// expireFetched removes the fetched backups that are a week older than the newest, which an erasure relies on. It leaves
// those that the user has renamed.
func expireFetched(newest time.Time) error {
	entries, err := os.ReadDir(backupsDir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, entry := range entries {
		taken, err := time.Parse(backupTimeLayout, strings.TrimPrefix(entry.Name(), unfinishedPrefix))
		if err != nil || newest.Sub(taken) < backupLifetime {
			continue
		}
		if err := os.RemoveAll(filepath.Join(backupsDir, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}

// pipe runs both functions at once, and passes the output of the first to the second.
func pipe(write func(io.Writer) error, read func(io.Reader) error) error {
	r, w := io.Pipe()
	written := make(chan error, 1)
	go func() {
		err := write(w)
		_ = w.Close()
		written <- err
	}()
	err := read(r)
	_ = r.Close() // the reader may have failed before it has read everything
	if failed := <-written; !errors.Is(failed, io.ErrClosedPipe) {
		return errors.Join(failed, err)
	}
	return err
}
