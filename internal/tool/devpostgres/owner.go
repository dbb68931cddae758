package devpostgres

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"time"
)

// owner is the user that PostgreSQL runs as when this process is root. A nil *owner represents the
// current user, and its methods do nothing.
type owner struct {
	name     string
	uid, gid uint32
}

// unprivileged returns the user to run PostgreSQL as, or nil if this process is not root.
func unprivileged() (*owner, error) {
	if os.Geteuid() != 0 {
		return nil, nil // nil means that no other user is needed
	}
	for _, name := range []string{"postgres", "nobody"} {
		u, err := user.Lookup(name)
		if err != nil {
			continue
		}
		uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
		gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
		if err := errors.Join(err1, err2); err != nil {
			return nil, fmt.Errorf("user %s: %w", name, err)
		}
		return &owner{name, uint32(uid), uint32(gid)}, nil
	}
	return nil, errors.New("PostgreSQL does not run as root, and neither of the users \"postgres\" and \"nobody\" exists; " +
		"start as another user")
}

// own makes o the owner of a file or directory.
func (o *owner) own(path string) error {
	if o == nil {
		return nil
	}
	return os.Chown(path, int(o.uid), int(o.gid))
}

// blockedAt returns the topmost directory in path, including path itself, that the owner cannot
// traverse. It returns "" if the owner can reach path.
func (o *owner) blockedAt(path string) string {
	if o == nil {
		return ""
	}
	blocked := ""
	for dir := path; ; dir = filepath.Dir(dir) {
		info, err := os.Stat(dir) //nolint:gosec // only reads metadata
		if err != nil {
			return dir
		}
		if !o.mayPass(info) {
			blocked = dir
		}
		if dir == filepath.Dir(dir) {
			return blocked
		}
	}
}

func (o *owner) mayPass(info os.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return true
	}
	mode := info.Mode().Perm()
	switch {
	case st.Uid == o.uid:
		return mode&0o100 != 0
	case st.Gid == o.gid:
		return mode&0o010 != 0
	}
	return mode&0o001 != 0
}

// temporaryDir creates a temporary directory that o owns and can reach.
func temporaryDir(o *owner) (string, error) {
	parent := os.TempDir()
	if real, err := filepath.EvalSymlinks(parent); err == nil {
		parent = real
	}
	if o.blockedAt(parent) != "" {
		parent = "/tmp"
	}
	sweep(parent)
	dir, err := os.MkdirTemp(parent, temporaryPrefix)
	if err != nil {
		return "", err
	}
	return dir, o.own(dir)
}

const temporaryPrefix = "rkcy-postgres-"

// sweep removes temporary directories left by killed processes.
func sweep(parent string) {
	dirs, _ := filepath.Glob(filepath.Join(parent, temporaryPrefix+"*"))
	for _, dir := range dirs {
		path := filepath.Join(dir, "lock")
		if info, err := os.Stat(path); err != nil || time.Since(info.ModTime()) < time.Minute {
			continue // the directory is new, so its creator may not have locked it yet
		}
		lock, err := lockFile(path)
		if err != nil {
			continue // in use
		}
		pid, _ := postmaster(filepath.Join(dir, "data"))
		if pid == 0 || !serves(pid, filepath.Join(dir, "data")) {
			_ = os.RemoveAll(dir)
		}
		_ = lock.Close()
	}
}

// lockFile acquires an exclusive lock without blocking. The lock is released when the file is
// closed or the process exits.
func lockFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
