//go:build unix && !linux

package devpostgres

import (
	"os/exec"
	"strconv"
	"strings"
)

func zombie(pid int) bool {
	state, _ := ps(pid, "state")
	return strings.HasPrefix(state, "Z")
}

func childrenOf(pid int) []int {
	out, err := exec.Command("pgrep", "-P", strconv.Itoa(pid)).Output()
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

// serves reports whether pid may be a server for dataDir. After a reboot, it may be that of another PostgreSQL.
func serves(pid int, dataDir string) bool {
	command, err := ps(pid, "command")
	return err != nil || strings.Contains(command, dataDir)
}

// stopped reports whether a signal has stopped the process.
func stopped(pid int) bool {
	state, _ := ps(pid, "state")
	return strings.HasPrefix(state, "T")
}

// ps returns a property of a process.
func ps(pid int, property string) (string, error) {
	out, err := exec.Command("ps", "-ww", "-o", property+"=", "-p", strconv.Itoa(pid)).Output()
	return strings.TrimSpace(string(out)), err
}
