// Package datadir records which database belongs to the data directory of "run --embedded". "rkcy new" prepares such
// a directory too, and builds without cgo, so this package must not depend on Kafka.
package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

// The log in a data directory belongs to one database, so the directory has only one of these entries.
const (
	// DatabaseDir is the subdirectory of the embedded database.
	DatabaseDir = "postgres"
	// DSNFile holds the address of the user's own database.
	DSNFile = "postgres.dsn"
)

// RecordDatabase makes the embedded runs in a data directory use the database at dsn instead of starting one.
// It creates the directory if necessary. Only the owner can read the address, which may contain a password.
func RecordDatabase(dir, dsn string) error {
	if OwnsDatabase(dir) {
		return program.Usagef("the log in %s belongs to an embedded database, so it cannot be used with %s; "+
			"remove the override, such as RKCY_POSTGRES_DSN, or choose another --data-dir", dir, pgclient.Redact(dsn))
	}
	if err := pgclient.CheckSSLMode(dsn); err != nil { // RecordedDatabase would take it for an older one
		return program.Usagef("%w", err)
	}
	if recorded, _ := RecordedDatabase(dir); recorded == dsn {
		return nil
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, DSNFile), []byte(dsn+"\n"), 0o600)
}

// OwnsDatabase reports whether a data directory contains an embedded database.
func OwnsDatabase(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, DatabaseDir))
	return err == nil
}

// RecordedDatabase returns the address that RecordDatabase has stored in dir, or "" if there is none.
func RecordedDatabase(dir string) (string, error) {
	raw, err := reload.ReadText(filepath.Join(dir, DSNFile))
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return pgclient.WithDefaultSSLMode(strings.TrimSpace(string(raw))), err
}

// HasRun reports whether dir holds the data of an embedded run, or is prepared for one.
func HasRun(dir string) bool {
	return slices.ContainsFunc([]string{DatabaseDir, DSNFile}, func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	})
}
