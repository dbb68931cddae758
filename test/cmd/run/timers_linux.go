package main

import (
	"os/exec"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// runCoarsely runs a command whose timers, and those of its descendants, the kernel may delay by up to a millisecond.
// The Kafka clients block in C all the time, which makes the Go runtime's monitor thread poll every 20 µs. That is a
// third of the CPU time of an idle platform, and a platform under test is mostly idle.
func runCoarsely(cmd *exec.Cmd) error {
	// A child inherits the timer slack of the thread that starts it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(time.Millisecond), 0, 0, 0) // without it, the tests only cost more
	return cmd.Run()
}
