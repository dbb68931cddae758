// Package heap tunes the garbage collector to a process's workload.
package heap

import (
	"os"
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

const (
	// ballastBytes is the size of the ballast, an unused allocation that makes collections less
	// frequent. With the default GOGC, the heap can grow to twice this size before a collection,
	// however little live data it has.
	ballastBytes = 64 << 20
	// roomBytes is the room for garbage that the memory limit leaves above the live data. It determines how often a
	// busy process collects. minRoomBytes is what remains of it when memory is short.
	roomBytes, minRoomBytes = 256 << 20, 128 << 20
	// roomShare is the fraction of the data that is added to that room. It covers the runtime's own overhead, and the
	// longer collections of a larger heap.
	roomShare = 5
	// followInterval is the time between two adjustments of the memory limit.
	followInterval = 250 * time.Millisecond
	// profileBytes replaces the runtime's distance between two samples of the heap profile, which costs a busy process
	// 1.5% of its time.
	profileBytes, defaultProfileBytes = 4 << 20, 512 << 10
)

var once sync.Once

// Tune configures the garbage collector for the whole process, so only main should call it. It does
// nothing after the first call, and leaves the collector alone if GOGC or GOMEMLIMIT is set.
//
// A process with little live data and a high allocation rate would collect many times per second,
// so Tune adds a ballast that raises the heap target by 128 MiB. A process with a large cache would
// accumulate as much garbage as live data, so Tune also sets a soft memory limit, which follows the
// live data within Capacity. The argument is the size of the cache in bytes. If it is 0, no limit is set.
//
// Tune also makes the heap profile sample less often, unless its rate has been changed.
func Tune(keep int64) {
	once.Do(func() {
		if runtime.MemProfileRate == defaultProfileBytes {
			runtime.MemProfileRate = profileBytes
		}
		if os.Getenv("GOGC") != "" || os.Getenv("GOMEMLIMIT") != "" {
			return
		}
		// The ballast is never touched, so it uses no physical memory, but it counts toward the
		// heap target.
		go hold(make([]byte, ballastBytes))
		if keep > 0 {
			capacity := int64(Capacity())
			debug.SetMemoryLimit(limitFor(0, keep, capacity))
			go follow(keep, capacity)
		}
	})
}

// follow adjusts the memory limit for the life of the process. Under a fixed limit, whatever lives beside a full cache
// would take the room for garbage, and collections would follow each other ever more closely.
func follow(keep, capacity int64) {
	for range time.Tick(followInterval) {
		debug.SetMemoryLimit(limitFor(measureLive()-ballastBytes, keep, capacity))
	}
}

// limitFor returns the memory limit for an amount of live data. None of the arguments includes the ballast.
func limitFor(live, keep, capacity int64) int64 {
	wanted := min(live+live/roomShare+roomBytes, capacity)
	// A limit below the cache would free nothing, and keep the collector running all the time.
	least := keep + keep/roomShare + minRoomBytes
	return max(wanted, least) + ballastBytes
}

// hold keeps the ballast reachable for the life of the process.
func hold(ballast []byte) {
	forever := make(chan struct{})
	<-forever
	runtime.KeepAlive(ballast)
}
