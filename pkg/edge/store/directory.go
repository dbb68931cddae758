package store

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/dgraph-io/badger/v4"
	badgeroptions "github.com/dgraph-io/badger/v4/options"
	"github.com/dgraph-io/badger/v4/table"
)

// directory is a store's directory. It contains the file "lock", which the owning store locks, and the database in
// "data".
type directory struct {
	path      string
	temporary bool
	lock      *os.File
}

// memtableBytes is the size of a Badger memtable.
const memtableBytes = 8 << 20

// options configures Badger for a small database. All values stay in its tables, so its value log needs no garbage
// collection.
func options(dir string, logger badger.Logger) badger.Options {
	return badger.DefaultOptions(dir).
		WithMemTableSize(memtableBytes).WithNumMemtables(2).WithNumLevelZeroTables(2).WithNumLevelZeroTablesStall(6).
		WithBaseTableSize(memtableBytes / 4).WithBaseLevelSize(memtableBytes).
		WithValueThreshold(MaxValueBytes).WithValueLogFileSize(4 << 20).
		WithCompression(badgeroptions.None).WithBlockCacheSize(0).WithIndexCacheSize(0).
		WithChecksumVerificationMode(badgeroptions.OnTableAndBlockRead).
		WithNumCompactors(2).WithDetectConflicts(false).WithMetricsEnabled(false).
		WithLogger(logger)
}

// lockDirectory creates a directory if necessary, and locks it. If path is empty, it creates a temporary one.
func lockDirectory(path string) (_ *directory, err error) {
	d := &directory{path: path, temporary: path == ""}
	if d.temporary {
		d.path, err = os.MkdirTemp("", "rkcy-store-")
	} else {
		err = os.MkdirAll(path, 0o700)
	}
	if err != nil {
		return nil, err
	}
	// Badger has a lock too, but takes it only after checkFiles has run.
	d.lock, err = os.OpenFile(filepath.Join(d.path, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(d.lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = d.lock.Close()
		return nil, fmt.Errorf("the directory %s is in use by another store; give each edge its own", d.path)
	}
	return d, nil
}

// release unlocks the directory, and deletes it if it is temporary.
func (d *directory) release() error {
	err := d.lock.Close()
	if d.temporary {
		err = errors.Join(err, os.RemoveAll(d.path))
	}
	return err
}

// open opens the database. It never discards one, because Badger's errors do not tell damage from a passing fault, such
// as a lack of file descriptors.
func (d *directory) open(logger badger.Logger) (db *badger.DB, err error) {
	if err := d.checkSpace(); err != nil {
		return nil, err
	}
	opts := options(filepath.Join(d.path, "data"), logger)
	defer func() {
		if p := recover(); p != nil { // Badger panics on some kinds of damage
			err = fmt.Errorf("%.200v", p)
		}
		if err != nil {
			db = nil // Badger may return one that it has begun to open, and that must not be closed
			err = fmt.Errorf("%w; if the files are damaged, delete %s to start with an empty store", err, opts.Dir)
		}
	}()
	if err := checkFiles(opts); err != nil {
		return nil, err
	}
	return badger.Open(opts)
}

// minFreeBytes is enough for the files that Badger may create at any time.
const minFreeBytes = 6 * memtableBytes

// checkSpace returns an error if the disk is almost full. Badger maps sparse files into memory, so a write to a full
// disk would crash the process.
func (d *directory) checkSpace() error {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(d.path, &disk); err != nil {
		return fmt.Errorf("%s: %w", d.path, err)
	}
	//nolint:unconvert // the field types differ between operating systems
	if uint64(disk.Bavail)*uint64(disk.Bsize) < minFreeBytes {
		return fmt.Errorf("less than %d MiB are free in %s; make room, or choose another directory", minFreeBytes>>20, d.path)
	}
	return nil
}

// badgerLogger receives Badger's log, which is the only place where its background goroutines report a failure.
type badgerLogger struct {
	logger *slog.Logger
	failed func(error)
}

// Errorf implements badger.Logger.
func (l badgerLogger) Errorf(format string, args ...any) {
	err := fmt.Errorf("%.300s", strings.TrimSpace(fmt.Sprintf(format, args...)))
	l.logger.Warn("the edge's store has failed, and will be opened again", "error", err)
	l.failed(err)
}

// Warningf implements badger.Logger. With our options, Badger warns only if a compaction has failed.
func (l badgerLogger) Warningf(format string, args ...any) { l.Errorf(format, args...) }

// Infof implements badger.Logger.
func (l badgerLogger) Infof(format string, args ...any) { l.Debugf(format, args...) }

// Debugf implements badger.Logger.
func (l badgerLogger) Debugf(format string, args ...any) {
	l.logger.Debug("store", "text", strings.TrimSpace(fmt.Sprintf(format, args...)))
}

// checkFiles prepares a closed database for Badger. It verifies the tables, because Badger reads them on background
// goroutines, where a corrupt one would crash the process.
func checkFiles(opts badger.Options) error {
	file, err := os.Open(filepath.Join(opts.Dir, badger.ManifestFilename))
	if errors.Is(err, os.ErrNotExist) { // a new database
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	// A killed process can leave half a table, which is harmless because the manifest does not list it.
	manifest, _, err := badger.ReplayManifestFile(file, opts.ExternalMagicVersion, opts)
	if err != nil {
		return err
	}
	for id := range manifest.Tables {
		if err := verifyTable(table.NewFilename(id, opts.Dir)); err != nil {
			return fmt.Errorf("table %d: %w", id, err)
		}
	}
	return removeEmptyFiles(opts.Dir)
}

// removeEmptyFiles removes the files that a killed process had begun to create or to delete. Badger refuses to open them.
func removeEmptyFiles(dir string) error {
	files, err := os.ReadDir(dir)
	for _, f := range files {
		if info, statErr := f.Info(); statErr == nil && info.Size() == 0 {
			err = errors.Join(err, os.Remove(filepath.Join(dir, f.Name())))
		}
	}
	return err
}

func verifyTable(file string) error {
	raw, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	t, err := table.OpenInMemoryTable(raw, 1, &table.Options{
		ReadOnly: true, ChkMode: badgeroptions.OnTableAndBlockRead, Compression: badgeroptions.None,
	})
	if err != nil {
		return err
	}
	return t.VerifyChecksum()
}
