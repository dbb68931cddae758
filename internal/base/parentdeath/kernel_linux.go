package parentdeath

import "syscall"

// askKernel makes the kernel send the signal, and reports whether it can.
func askKernel(a *syscall.SysProcAttr, signal syscall.Signal) bool {
	a.Pdeathsig = signal
	return true
}
