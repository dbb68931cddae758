package heap

import (
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"
	"time"
)

// Capacity returns the bytes that the process can use: GOMEMLIMIT if that is set, and otherwise three quarters of the
// memory of its container or machine. It is practically infinite if neither is known, as on systems other than Linux.
func Capacity() uint64 {
	if limit := debug.SetMemoryLimit(-1); os.Getenv("GOMEMLIMIT") != "" && limit != math.MaxInt64 {
		return uint64(limit) //nolint:gosec // never negative
	}
	container := readSize("/sys/fs/cgroup/memory.max", "%d", 1)
	machine := readSize("/proc/meminfo", "MemTotal: %d", 1024)
	return min(container, machine) / 4 * 3
}

// readSize returns the size in bytes with which a file starts, or the largest size if there is none.
func readSize(path, format string, unit uint64) uint64 {
	text, _ := os.ReadFile(path) //nolint:gosec // the paths are constants. A missing file has no size
	var n uint64
	if _, err := fmt.Sscanf(string(text), format, &n); err != nil {
		return math.MaxUint64
	}
	return n * unit
}

// gaugeInterval is the time for which a Gauge reuses a measurement.
const gaugeInterval = 10 * time.Millisecond

// Gauge measures the process's memory cheaply enough to be read for every request. The zero value is ready to use.
type Gauge struct{ period, live atomic.Int64 }

// Live returns the bytes of the stacks, and of the objects that survived the last collection. It never waits for a
// concurrent call, but returns the previous measurement instead.
func (g *Gauge) Live() int {
	if now := time.Now().UnixNano() / int64(gaugeInterval); g.period.Swap(now) != now {
		g.live.Store(measureLive())
	}
	return int(g.live.Load())
}

func measureLive() int64 {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return int64(samples[0].Value.Uint64() + samples[1].Value.Uint64()) //nolint:gosec // it fits in the address space
}
