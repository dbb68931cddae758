package main

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// preciseTimer sleeps with a precision of microseconds. On Linux, Go's own timers wait in whole milliseconds, which can
// double a delay of one.
type preciseTimer struct {
	fd   int
	file *os.File // waits for fd without occupying a thread
}

func newPreciseTimer() (preciseTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return preciseTimer{}, os.NewSyscallError("timerfd_create", err)
	}
	return preciseTimer{fd, os.NewFile(uintptr(fd), "timer")}, nil
}

func (t preciseTimer) sleepUntil(due time.Time) error {
	d := time.Until(due)
	if d <= 0 {
		return nil
	}
	if err := unix.TimerfdSettime(t.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil); err != nil {
		return os.NewSyscallError("timerfd_settime", err)
	}
	var expirations [8]byte
	_, err := t.file.Read(expirations[:])
	return err
}

func (t preciseTimer) close() { _ = t.file.Close() }
