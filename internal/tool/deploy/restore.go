package deploy

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgdump"
)

// receivedBackup is where the scripts of the stack put a backup that is to be restored.
const receivedBackup = "/backups/.restore"

// bucketBackup reports whether the value of --restore names a backup in the bucket. The name is "" for the newest.
func bucketBackup(source string) (name string, ok bool) {
	kind, name, _ := strings.Cut(source, ":")
	return name, kind == "bucket"
}

// says reports whether a command of the program has failed with the given error. All we have is what it has printed.
func says(failure, cause error) bool {
	return failure != nil && strings.Contains(failure.Error(), cause.Error())
}

func (d *deployment) checkRestoreSource() error {
	_, inBucket := bucketBackup(d.restore)
	switch {
	case d.restore == "":
	case !inBucket:
		if _, err := readManifest(d.restore); err != nil {
			return fmt.Errorf(`--restore: %s is neither "bucket" nor the directory of one backup: %w`, d.restore, err)
		}
	case d.Backups.Bucket == "":
		return fmt.Errorf("--restore: %s names no bucket; set backups.bucket", settingsFile)
	default:
		if _, err := os.Stat(filepath.Join(secretsDir, backupsPasswordFile)); err != nil {
			return fmt.Errorf("--restore: %w; only that file can decrypt the backups, so get your copy of %s/", err, secretsDir)
		}
	}
	return nil
}

// checkFirstStart refuses to start an empty product if there are backups. Its own would make them expire.
func (d *deployment) checkFirstStart(ctx context.Context) error {
	if d.isUpgrade() || d.restore != "" {
		return nil
	}
	if d.Backups.Bucket != "" {
		var out bytes.Buffer
		var snapshots []json.RawMessage
		err := d.on(0, nextTag).writing(&out).once(ctx, "bucket", "list", "--json")
		if err == nil {
			err = json.Unmarshal(out.Bytes(), &snapshots)
		}
		if err != nil {
			return fmt.Errorf("open the bucket %s: %w", d.Backups.Bucket, err)
		}
		if len(snapshots) > 0 {
			return errors.New(`the server is new, but the bucket has backups; run "go tool rkcy deploy --restore bucket", ` +
				"or name another bucket to start without data")
		}
	}
	fetched, _ := filepath.Glob(filepath.Join(backupsDir, "2*", "manifest.json")) // the pattern is valid
	if len(fetched) > 0 {
		return fmt.Errorf(`the server is new, but %s/ has backups; run "go tool rkcy deploy --restore %s", `+
			"or move that directory away to start without data", backupsDir, filepath.Dir(fetched[len(fetched)-1]))
	}
	return nil
}

// restoreBackup starts a new log from the backup that --restore names.
func (d *deployment) restoreBackup(ctx context.Context) error {
	if d.restore == "" {
		return nil
	}
	d.step("restoring from %s", d.restore)
	e := d.on(0, nextTag).noticing(d.stdout)
	if err := d.receiveBackup(ctx, e); err != nil {
		return fmt.Errorf("bring the backup to the server: %w", err)
	}
	var text bytes.Buffer
	var m struct{ Began, Commit string }
	err := e.writing(&text).once(ctx, "--entrypoint", "cat", "cli", strings.TrimPrefix(receivedBackup, "/")+"/manifest.json")
	if err == nil {
		err = json.Unmarshal(text.Bytes(), &m)
	}
	if err != nil {
		return fmt.Errorf("read the backup: %w", err)
	}
	d.printf("the backup is from %s", m.Began)
	if m.Commit != "" && m.Commit != d.commit {
		d.printf("commit %s was running then, and this is %s", m.Commit, d.commit)
	}
	if err := e.recoverLog(ctx, "--backup", receivedBackup, "--reason", "rkcy deploy --restore"); err != nil {
		return fmt.Errorf("restore the backup: %w", err)
	}
	// The database now belongs to a new log, so a second restore would be refused.
	d.step("the backup is restored; if a later step fails, deploy again without --restore")
	return e.script(ctx, "backup.sh", "restored")
}

// recoverLog runs "log recover" with the given options, and migrates a backup that an older version has taken.
func (e engine) recoverLog(ctx context.Context, options ...string) error {
	command := append([]string{"log", "recover", "--yes"}, options...)
	if err := e.cli(ctx, command...); !says(err, pg.ErrNotMigrated) {
		return err
	}
	if err := e.cli(ctx, "db", "migrate"); err != nil {
		return fmt.Errorf("db migrate: %w", err)
	}
	return e.cli(ctx, command...)
}

func (d *deployment) receiveBackup(ctx context.Context, e engine) error {
	if name, ok := bucketBackup(d.restore); ok {
		return e.once(ctx, "bucket", "get", name)
	}
	return pipe(
		func(w io.Writer) error {
			archive := tar.NewWriter(w)
			return errors.Join(archive.AddFS(os.DirFS(d.restore)), archive.Close())
		},
		func(r io.Reader) error { return e.reading(r).script(ctx, "backup.sh", "receive") })
}

// restoreLostDatabase restores the newest backup of any server, if the database is empty although the platform is in
// use. That loses nothing, because the database then catches up with the log. "db restore" refuses a backup that cannot.
func (d *deployment) restoreLostDatabase(ctx context.Context) error {
	var newest storedBackup
	var holder engine
	for i, found := range d.found {
		if b := found.shelf.newest(); b.name > newest.name {
			newest, holder = b, d.on(i, currentTag)
		}
	}
	if newest.name == "" {
		return nil // the failure of the next backup shows if the database is lost
	}
	switch err := holder.noticing(d.stdout).cli(ctx, "db", "restore", "/backups/"+newest.name); {
	case says(err, pgdump.ErrNotEmpty):
		return nil
	case err != nil:
		return fmt.Errorf("the database cannot be backed up, or restored from %s at %s: %w", newest.name, holder.host, err)
	}
	d.step("the database was empty; restored %s from %s, and the rest follows from the log", newest.name, holder.host)
	return d.checkRelease(ctx) // it had no data to check against
}
