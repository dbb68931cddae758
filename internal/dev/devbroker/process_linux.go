package devbroker

import "syscall"

// processAttributes shields a child process from the terminal's Ctrl-C. Unless it is detached, the
// child is killed when its parent dies.
func processAttributes(detached bool) *syscall.SysProcAttr {
	if detached {
		return &syscall.SysProcAttr{Setsid: true}
	}
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
