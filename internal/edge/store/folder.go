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

// folder is where a store is: lock is held by the process that uses it, data-1 has
// the database, and suspect, where it is there, says why that must not be opened.
type folder struct {
	path string
	lock *os.File
}

// memtableBytes is how much of the database is in memory before it is sorted.
const memtableBytes = 8 << 20

// options are those of a small database that may lose its end.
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

// lockFolder makes a folder if it is not there, and takes it.
func lockFolder(path string) (*folder, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "store: %w", err)
	}
	lock, err := os.OpenFile(filepath.Join(path, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "store: %w", err)
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil { //nolint:gosec // a file descriptor
		_ = lock.Close()
		return nil, txn.Errorf(errcode.FailedPrecondition, "store: the folder %s is in use by another process; stop it, or name another folder", path)
	}
	return &folder{path: path, lock: lock}, nil
}

func (f *folder) unlock() error { return f.lock.Close() }

func (f *folder) data() string { return filepath.Join(f.path, "data-1") }

func (f *folder) suspect() string { return filepath.Join(f.path, "suspect") }

// mark says why the database must not be opened again.
func (f *folder) mark(reason string) error { return os.WriteFile(f.suspect(), []byte(reason), 0o600) }

func (f *folder) unmark() error { return os.Remove(f.suspect()) }

// suspicion returns what mark has said, nil if nothing.
func (f *folder) suspicion() error {
	reason, err := os.ReadFile(f.suspect())
	if err != nil {
		return nil //nolint:nilerr // not there
	}
	return errors.New(string(reason))
}

// putAside makes room for a new database. Of those put aside, the newest is kept,
// for somebody to look at.
func (f *folder) putAside(now time.Time) (string, error) {
	old, err := filepath.Glob(filepath.Join(f.path, "damaged-*"))
	if err != nil {
		return "", err
	}
	for _, dir := range old {
		if err := os.RemoveAll(dir); err != nil {
			return "", err
		}
	}
	aside := filepath.Join(f.path, "damaged-"+now.UTC().Format("20060102T150405.000"))
	if err := os.Rename(f.data(), aside); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	if err := f.unmark(); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	return aside, nil
}

// full reports whether the disk has too little room for what the database may
// begin at any time.
func (f *folder) full() bool {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(f.path, &disk); err != nil {
		return false // it is the database's to say what is wrong
	}
	return uint64(disk.Bavail)*uint64(disk.Bsize) < 6*memtableBytes //nolint:gosec,unconvert // their types differ by system
}

func outOfSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// badgerLogger passes what the database has to say to our log, where little of it
// is of interest.
type badgerLogger struct{ logger *slog.Logger }

func (l badgerLogger) say(format string, args ...any) {
	l.logger.Debug("store", "text", strings.TrimSpace(fmt.Sprintf(format, args...)))
}

// Errorf implements badger.Logger. Errors come back from the calls, too.
func (l badgerLogger) Errorf(format string, args ...any) { l.say(format, args...) }

// Warningf implements badger.Logger.
func (l badgerLogger) Warningf(format string, args ...any) { l.say(format, args...) }

// Infof implements badger.Logger.
func (l badgerLogger) Infof(format string, args ...any) { l.say(format, args...) }

// Debugf implements badger.Logger.
func (l badgerLogger) Debugf(format string, args ...any) { l.say(format, args...) }

// verify reads every table of a database that is not open. The database would do
// so in a goroutine of its own, and end the process where one is damaged.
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
			err = fmt.Errorf("it cannot be read: %.200v", p)
		}
	}()
	t, err := table.OpenInMemoryTable(raw, 1, &table.Options{ReadOnly: true, ChkMode: badgeroptions.OnTableAndBlockRead, Compression: badgeroptions.None})
	if err != nil {
		return err
	}
	return t.VerifyChecksum()
}
