package cli

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// leftovers checks whether a database is still running although the embedded run that started it
// was killed.
func (d *doctor) leftovers() {
	const check = "embedded data"
	dir, err := filepath.Abs(d.dataDir)
	if err != nil {
		d.add(check, checkFailed, "", "%v", err)
		return
	}
	lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR, 0) //nolint:gosec // the path is inside the user's data directory
	if errors.Is(err, fs.ErrNotExist) {
		d.add(check, checkOK, "", "none in %s", dir)
		return
	}
	if err != nil {
		d.add(check, checkWarning, "", "%v", err)
		return
	}
	defer func() { _ = lock.Close() }()
	//nolint:gosec // a file descriptor fits in an int
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		d.add(check, checkOK, "", "%s is in use by an embedded run, whose servers are the default for commands in this directory", dir)
		return
	}
	if pid := postmasterOf(filepath.Join(dir, "postgres", "data")); pid > 0 {
		d.add(check, checkWarning,
			"the next \""+d.app.Name+" run --embedded\" will clean it up; or stop it with kill -INT "+strconv.Itoa(pid),
			"the PostgreSQL server of a killed embedded run is still running as process %d, with its data in %s", pid, dir)
		return
	}
	d.add(check, checkOK, "", "%s has the data of a stopped embedded run; the other checks use the servers in the platform file", dir)
}

// oneLine joins the lines of text for use in a table. Connection errors have one line per address
// tried.
func oneLine(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "\n\t", " "), "\n", "; ")
}

// postmasterOf returns the PID of the PostgreSQL server that uses dir, or 0 if there is none.
func postmasterOf(dir string) int {
	text, err := os.ReadFile(filepath.Join(dir, "postmaster.pid")) //nolint:gosec // the path is inside the user's data directory
	if err != nil {
		return 0
	}
	line, _, _ := bytes.Cut(text, []byte("\n"))
	pid, err := strconv.Atoi(string(bytes.TrimSpace(line)))
	if err != nil || pid <= 0 || errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
		return 0
	}
	return pid
}
