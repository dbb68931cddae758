//go:build !linux

package child

import "syscall"

// endWithParent puts the child in a separate process group, so that Ctrl-C reaches only the parent,
// which stops the children in order. If the parent dies, the child sees EOF on standard input.
func endWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
