//go:build !linux

package main

import "os/exec"

// runCoarsely runs a command. Only Linux lets it coalesce timers.
func runCoarsely(cmd *exec.Cmd) error { return cmd.Run() }
