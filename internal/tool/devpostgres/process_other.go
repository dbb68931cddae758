//go:build unix && !linux

package devpostgres

import (
	"os/exec"
	"strconv"
	"strings"
	"syscall"
)

// endWithParent does nothing on this platform. If the parent is killed, the server keeps running,
// and the next start reports it.
func endWithParent(*syscall.SysProcAttr) {}

func closeFilesOnExec() {}

func zombie(int) bool { return false }

func childrenOf(pid int) []int {
	out, err := exec.Command("pgrep", "-P", strconv.Itoa(pid)).Output() //nolint:gosec // the argument is a PID
	if err != nil {
		return nil
	}
	var children []int
	for _, f := range strings.Fields(string(out)) {
		if n, err := strconv.Atoi(f); err == nil {
			children = append(children, n)
		}
	}
	return children
}

// serves reports whether pid may be a PostgreSQL server.
func serves(pid int, _ string) bool {
	out, err := exec.Command("ps", "-o", "comm=", "-p", strconv.Itoa(pid)).Output() //nolint:gosec // the argument is a PID
	return err != nil || strings.Contains(string(out), "postgres")
}

// stopped reports whether a signal has stopped the process.
func stopped(pid int) bool {
	out, err := exec.Command("ps", "-o", "state=", "-p", strconv.Itoa(pid)).Output() //nolint:gosec // the argument is a PID
	return err == nil && strings.Contains(string(out), "T")
}
