//go:build !linux

package parentdeath

import "syscall"

func askKernel(*syscall.SysProcAttr, syscall.Signal) bool { return false }
