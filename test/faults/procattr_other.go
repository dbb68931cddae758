//go:build !linux

package faults

import "syscall"

func endWithTest() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
