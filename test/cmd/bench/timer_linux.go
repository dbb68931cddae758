package main

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// preciseTimer sleeps with a timerfd. An idle Go program waits for its own timers in whole milliseconds, which could
// double a delay of one.
type preciseTimer struct {
	fd   int
	file *os.File
}

func newPreciseTimer() (preciseTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return preciseTimer{}, err
	}
	return preciseTimer{fd, os.NewFile(uintptr(fd), "timer")}, nil
}

func (t preciseTimer) sleep(d time.Duration) error {
	if d <= 0 { // zero would disarm the timer
		return nil
	}
	if err := unix.TimerfdSettime(t.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}, nil); err != nil {
		return err
	}
	var expirations [8]byte
	_, err := t.file.Read(expirations[:])
	return err
}

func (t preciseTimer) close() { _ = t.file.Close() }
