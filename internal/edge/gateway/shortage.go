package gateway

import (
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
)

const (
	// shortagePermits is the number of permits that an end user gets in each pool while memory is short.
	shortagePermits = 16
	// shortageInterval is the time for which a measurement of the memory is reused.
	shortageInterval = 10 * time.Millisecond
)

// watchShortage returns a function that reports whether live data fills two thirds of the process's memory. The pools
// have fixed sizes, and together can hold more than that. The garbage collector would then take the CPU that is needed
// to reject further input. The function is safe for concurrent use, and never waits for another call.
func watchShortage() func() bool {
	limit, start := int(min(heap.Capacity(), 1<<40)/3*2), time.Now() //nolint:gosec // it is below 1<<40
	var period atomic.Int64
	var short atomic.Bool
	return func() bool {
		if now := int64(time.Since(start) / shortageInterval); period.Swap(now) != now {
			short.Store(heap.Live() > limit)
		}
		return short.Load()
	}
}
