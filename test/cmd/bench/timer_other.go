//go:build !linux

package main

import "time"

// preciseTimer sleeps with the runtime's timers.
type preciseTimer struct{}

func newPreciseTimer() (preciseTimer, error) { return preciseTimer{}, nil }

func (preciseTimer) sleep(d time.Duration) error {
	time.Sleep(d)
	return nil
}

func (preciseTimer) close() {}
