package e2e

import "syscall"

// endWithTest returns attributes that make the kernel kill a child when the test process exits.
func endWithTest() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
