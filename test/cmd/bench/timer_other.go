//go:build !linux

package main

import "time"

// preciseTimer uses Go's own timers, which are precise enough with kqueue.
type preciseTimer struct{}

func newPreciseTimer() (preciseTimer, error) { return preciseTimer{}, nil }

func (preciseTimer) sleepUntil(due time.Time) error {
	time.Sleep(time.Until(due))
	return nil
}

func (preciseTimer) close() {}
