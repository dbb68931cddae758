//go:build !linux

package main

import (
	"runtime"
	"time"
)

// readProcess estimates the resident memory from the Go runtime's statistics, which omit the memory
// that librdkafka allocates.
func (u *usage) readProcess() error {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	u.RSSBytes = m.Sys - m.HeapReleased
	return nil
}

// CPU times are available only on Linux.
func ownCPU() time.Duration { return 0 }

func cpuOf(int) time.Duration { return 0 }

func cpuOfFamily(int) time.Duration { return 0 }

func loadAverage() float64 { return 0 }

func bytesRead() int64 { return 0 }
