package child

import "syscall"

// endWithParent makes the kernel kill the child if this process dies. The child gets a separate
// process group, so that Ctrl-C reaches only the parent, which stops the children in order.
func endWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
