package childproc

import "syscall"

// Attributes shields a child process from the terminal's Ctrl-C. Unless it is detached, the
// child is killed when its parent dies.
func Attributes(detached bool) *syscall.SysProcAttr {
	if detached {
		return &syscall.SysProcAttr{Setsid: true}
	}
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
