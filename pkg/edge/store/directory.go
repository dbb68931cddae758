package store

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/dgraph-io/badger/v4"
	badgeroptions "github.com/dgraph-io/badger/v4/options"
	"github.com/dgraph-io/badger/v4/table"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// directory is a store's directory. It contains the file "lock", which the owning process locks,
// and the database in "data-1". If the database may be corrupt and must not be opened, the file
// "suspect" records the reason.
type directory struct {
	path string
	lock *os.File
}

// memtableBytes is the size of a Badger memtable.
const memtableBytes = 8 << 20

// options configures Badger for a small database that may lose its most recent writes.
func options(dir string, logger *slog.Logger) badger.Options {
	return badger.DefaultOptions(dir).
		WithMemTableSize(memtableBytes).WithNumMemtables(2).WithNumLevelZeroTables(2).WithNumLevelZeroTablesStall(6).
		WithBaseTableSize(memtableBytes / 4).WithBaseLevelSize(memtableBytes).
		WithValueThreshold(MaxValueBytes).WithValueLogFileSize(4 << 20).
		WithCompression(badgeroptions.None).WithBlockCacheSize(0).WithIndexCacheSize(0).
		WithChecksumVerificationMode(badgeroptions.OnTableAndBlockRead).
		WithNumCompactors(2).WithDetectConflicts(false).WithMetricsEnabled(false).
		WithLogger(badgerLogger{logger})
}

// lockDirectory creates the directory if necessary and locks it.
func lockDirectory(path string) (*directory, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "store: %w", err)
	}
	lock, err := os.OpenFile(filepath.Join(path, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "store: %w", err)
	}
	//nolint:gosec // a file descriptor fits in an int
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = lock.Close()
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"store: directory %s is in use by another process; stop that process or choose another directory", path)
	}
	return &directory{path: path, lock: lock}, nil
}

func (f *directory) unlock() error { return f.lock.Close() }

func (f *directory) data() string { return filepath.Join(f.path, "data-1") }

func (f *directory) suspect() string { return filepath.Join(f.path, "suspect") }

// mark flags the database as suspect, so that the next Open discards it.
func (f *directory) mark(reason string) error {
	return os.WriteFile(f.suspect(), []byte(reason), 0o600)
}

func (f *directory) unmark() error { return os.Remove(f.suspect()) }

// suspicion returns the reason passed to mark, or nil if the database is not flagged.
func (f *directory) suspicion() error {
	reason, err := os.ReadFile(f.suspect())
	if err != nil {
		return nil //nolint:nilerr // a missing flag file is not an error
	}
	return errors.New(string(reason))
}

// moveAside renames the database to make room for a new one, and returns the new path. Only the most
// recent damaged database is kept for inspection, until removeDamaged deletes it.
func (f *directory) moveAside(now time.Time) (string, error) {
	old, err := filepath.Glob(filepath.Join(f.path, "damaged-*"))
	if err != nil {
		return "", err
	}
	for _, dir := range old {
		if err := os.RemoveAll(dir); err != nil {
			return "", err
		}
	}
	aside := filepath.Join(f.path, "damaged-"+now.UTC().Format(damagedLayout))
	if err := os.Rename(f.data(), aside); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	if err := f.unmark(); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	return aside, nil
}

// damagedLayout is the layout of the time in the name of a damaged database.
const damagedLayout = "20060102T150405.000"

// removeDamaged deletes the databases that were moved aside before the given time.
func (f *directory) removeDamaged(before time.Time) error {
	dirs, err := filepath.Glob(filepath.Join(f.path, "damaged-*"))
	for _, dir := range dirs {
		if at, parseErr := time.Parse("damaged-"+damagedLayout, filepath.Base(dir)); parseErr == nil && at.Before(before) {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}
	return err
}

// full reports whether the disk has too little free space for the files that Badger may create at
// any time.
func (f *directory) full() bool {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(f.path, &disk); err != nil {
		return false // let Badger report the underlying problem
	}
	//nolint:gosec,unconvert // the field types differ between operating systems
	return uint64(disk.Bavail)*uint64(disk.Bsize) < 6*memtableBytes
}

func outOfSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// badgerLogger forwards Badger's log messages at debug level, since few of them matter.
type badgerLogger struct{ logger *slog.Logger }

func (l badgerLogger) debugf(format string, args ...any) {
	l.logger.Debug("store", "text", strings.TrimSpace(fmt.Sprintf(format, args...)))
}

// Errorf implements badger.Logger. Badger also returns these errors from its calls.
func (l badgerLogger) Errorf(format string, args ...any) { l.debugf(format, args...) }

// Warningf implements badger.Logger.
func (l badgerLogger) Warningf(format string, args ...any) { l.debugf(format, args...) }

// Infof implements badger.Logger.
func (l badgerLogger) Infof(format string, args ...any) { l.debugf(format, args...) }

// Debugf implements badger.Logger.
func (l badgerLogger) Debugf(format string, args ...any) { l.debugf(format, args...) }

// verify checks every table of a closed database. Badger reads tables on background goroutines,
// where a corrupt table would crash the process.
func verify(data string) error {
	tables, err := filepath.Glob(filepath.Join(data, "*.sst"))
	if err != nil {
		return err
	}
	for _, file := range tables {
		if err := verifyTable(file); err != nil {
			return fmt.Errorf("%s: %w", filepath.Base(file), err)
		}
	}
	return nil
}

func verifyTable(file string) (err error) {
	raw, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("unreadable table: %.200v", p)
		}
	}()
	t, err := table.OpenInMemoryTable(raw, 1, &table.Options{
		ReadOnly: true, ChkMode: badgeroptions.OnTableAndBlockRead, Compression: badgeroptions.None,
	})
	if err != nil {
		return err
	}
	return t.VerifyChecksum()
}
