// Package heap tunes the garbage collector to a process's workload.
package heap

import (
	"os"
	"runtime"
	"runtime/debug"
	"sync"
)

const (
	// ballastBytes is the size of the ballast, an unused allocation that makes collections less
	// frequent. With the default GOGC, the heap can grow to twice this size before a collection,
	// however little live data it has.
	ballastBytes = 64 << 20
	// roomBytes is the headroom that the memory limit allows above the expected live data.
	roomBytes = 128 << 20
	// roomShare is the fraction of the expected live data that is added to the headroom, so that a larger cache,
	// which has larger key filters, does not make collections more frequent.
	roomShare = 5
)

var once sync.Once

// Tune configures the garbage collector for the whole process, so only main should call it. It does
// nothing after the first call, or if GOGC or GOMEMLIMIT is set.
//
// A process with little live data and a high allocation rate would collect many times per second,
// so Tune adds a ballast that raises the heap target by 128 MiB. A process with a large cache would
// accumulate as much garbage as live data, so Tune also sets a soft memory limit. The argument is
// the expected size of the live data in bytes, and the limit is a fifth and 128 MiB above it, not
// counting the ballast. If the argument is 0, no limit is set.
func Tune(keep int64) {
	if os.Getenv("GOGC") != "" || os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	once.Do(func() {
		// The ballast is never touched, so it uses no physical memory, but it counts toward the
		// heap target.
		go hold(make([]byte, ballastBytes))
		if keep > 0 {
			debug.SetMemoryLimit(keep + keep/roomShare + roomBytes + ballastBytes)
		}
	})
}

// hold keeps the ballast reachable for the life of the process.
func hold(ballast []byte) {
	forever := make(chan struct{})
	<-forever
	runtime.KeepAlive(ballast)
}
