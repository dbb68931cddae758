// Package backup takes and restores backups; see docs/guide/recovery.md. A backup is a directory:
//
//	database.dump     the database, in the custom format of pg_dump
//	platform.json     the published configuration, as a platform file
//	config-NAME.json  the instances of a config Concern, as a file for "config replace"
//	manifest.json     the position of the database, and the checksums of the other files
//
// The manifest is written last, so a directory without one is an unfinished backup.
package backup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	manifestFile = "manifest.json"
	dumpFile     = "database.dump"
	platformFile = "platform.json"
	// format is the version of the directory's layout.
	format = 1
)

func configFile(concern string) string { return "config-" + concern + ".json" }

// manifest is the content of manifestFile. It contains a copy of the dumped database's position, so
// that a recovery can be planned before anything is restored.
type manifest struct {
	Format int `json:"format"`
	// Began is the time at which the command began.
	Began       time.Time `json:"began"`
	Platform    string    `json:"platform"`
	Environment string    `json:"environment"`
	Log         string    `json:"log"`
	CutNumber   uint64    `json:"cut_number"`
	// Commit is the value of SOURCE_COMMIT, which "rkcy deploy" sets to the commit of the program in its image.
	Commit string `json:"commit,omitempty"`
	// Time is when CutNumber began, by the clock of a processor; see storageapi.Position.Time.
	Time     time.Time `json:"time,omitzero"`
	Diverged string    `json:"diverged,omitempty"`
	// Warnings describes what the backup may lack.
	Warnings []string `json:"warnings,omitempty"`
	// DumpVersion is the major version of pg_dump.
	DumpVersion int `json:"pg_dump_version"`
	// Checksums maps the names of the other files to their SHA-256 sums, in hexadecimal.
	Checksums map[string]string `json:"sha256"`
	Frontier  []byte            `json:"frontier"`
	Applied   []appliedOffset   `json:"applied"`
	// Indexes says which indexes are complete.
	Indexes map[string]storageapi.IndexMark `json:"indexes,omitempty"`
}

// appliedOffset is an entry of storageapi.Position.Applied.
type appliedOffset struct {
	Concern    string `json:"concern"`
	Generation uint32 `json:"generation"`
	Partition  int32  `json:"partition"`
	Next       int64  `json:"next"`
	Number     uint64 `json:"number"`
}

func (m *manifest) setPosition(at storageapi.Position) {
	m.Platform, m.Environment, m.Log = at.Log.Platform, at.Log.Environment, at.Log.ID
	m.CutNumber, m.Time, m.Diverged, m.Frontier = at.CutNumber, at.Time.UTC(), at.Diverged, at.Frontier
	m.Indexes = at.Indexes
	for _, p := range slices.SortedFunc(maps.Keys(at.Applied), storageapi.Partition.Compare) {
		m.Applied = append(m.Applied, appliedOffset{p.Concern, p.Generation, p.Partition, at.Applied[p].Next, at.Applied[p].Number})
	}
}

// Backup is a complete backup whose checksums are correct.
type Backup struct {
	// Dir is the directory of the backup.
	Dir string

	manifest manifest
}

// Open reads a backup and verifies its checksums. If the backup is unfinished or corrupt, the error has
// errcode.FailedPrecondition.
func Open(dir string) (*Backup, error) {
	if _, err := os.Stat(dir); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "backup: %w", err)
	}
	raw, err := os.ReadFile(filepath.Join(dir, manifestFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"%s has no %s, so it is either not a backup or an unfinished one; use another backup", dir, manifestFile)
	}
	if err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "backup: %w", err)
	}
	b := &Backup{Dir: dir}
	m := &b.manifest
	switch err := json.Unmarshal(raw, m); {
	case m.Format > format:
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"the backup in %s has format %d, but this program reads only format %d; use a newer program", dir, m.Format, format)
	case err != nil:
		return nil, b.corrupt("%s: %w", manifestFile, err)
	case m.Format != format, m.Log == "", m.Checksums[dumpFile] == "":
		return nil, b.corrupt("%s is incomplete", manifestFile)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Checksums)) {
		if !filepath.IsLocal(name) {
			return nil, b.corrupt("%s lists the file %q, which is outside the directory", manifestFile, name)
		}
		switch sum, err := checksum(b.path(name)); {
		case err != nil:
			return nil, b.corrupt("%w", err)
		case sum != m.Checksums[name]:
			return nil, b.corrupt("%s has the SHA-256 checksum %s instead of %s", name, sum, m.Checksums[name])
		}
	}
	return b, nil
}

func (b *Backup) path(name string) string { return filepath.Join(b.Dir, name) }

func (b *Backup) corrupt(format string, args ...any) error {
	return txn.Errorf(errcode.FailedPrecondition,
		"the backup in %s is corrupt: %w; copy it again from its source, or use another backup",
		b.Dir, fmt.Errorf(format, args...))
}

func checksum(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer func() { _ = file.Close() }()
	sum := sha256.New()
	_, err = io.Copy(sum, file)
	return hex.EncodeToString(sum.Sum(nil)), err
}

// Position returns the position of the database in the backup.
func (b *Backup) Position() storageapi.Position {
	m := &b.manifest
	at := storageapi.Position{
		Log: storageapi.Log{Platform: m.Platform, Environment: m.Environment, ID: m.Log}, CutNumber: m.CutNumber, Time: m.Time,
		Frontier: m.Frontier, Diverged: m.Diverged, Applied: map[storageapi.Partition]storageapi.AppliedOffset{}, Indexes: m.Indexes,
	}
	for _, a := range m.Applied {
		at.Applied[storageapi.Partition{
			Concern: a.Concern, Generation: a.Generation, Partition: a.Partition,
		}] = storageapi.AppliedOffset{Next: a.Next, Number: a.Number}
	}
	return at
}

// Warnings describes what the backup may lack.
func (b *Backup) Warnings() []string { return b.manifest.Warnings }

// Files returns the sorted names of the files, except for the manifest.
func (b *Backup) Files() []string { return slices.Sorted(maps.Keys(b.manifest.Checksums)) }

// ConfigFile returns the path of the file with the instances of a config Concern, or "" if the backup
// has none.
func (b *Backup) ConfigFile(concern string) string {
	if b.manifest.Checksums[configFile(concern)] == "" {
		return ""
	}
	return b.path(configFile(concern))
}

// Dump returns the dump of the database.
func (b *Backup) Dump() pg.DumpFile {
	return pg.DumpFile{Path: b.path(dumpFile), Version: b.manifest.DumpVersion}
}

// CheckRestore returns an error if Restore would reject the target. If the reason is that the database
// has tables, the error wraps pgdump.ErrNotEmpty.
func (b *Backup) CheckRestore(ctx context.Context, target *pg.Target) error {
	return target.Dumps().CheckRestore(ctx, b.manifest.DumpVersion)
}

// Restore loads the backup into an empty database, in one transaction. migrations are those of the program; see
// pg.MarkRestored.
func (b *Backup) Restore(ctx context.Context, target *pg.Target, migrations fs.FS) error {
	if err := target.Dumps().Restore(ctx, b.path(dumpFile), b.manifest.DumpVersion); err != nil {
		return err
	}
	if err := pg.MarkRestored(ctx, target, migrations); err != nil {
		return fmt.Errorf(`the backup is restored, but "db migrate" may need --restored: %w`, err)
	}
	return nil
}

// MigrationWarning is shown to the operator when a restored database lacks some schema migrations, and the changes
// made since the backup will be replayed into it from the log.
const MigrationWarning = "if a missing migration updates rows, prefer a backup from after it, " +
	"because the log overwrites the rows that changed between the backup and the original migration with unmigrated values"
