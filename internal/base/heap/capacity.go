package heap

import (
	"math"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// maxCapacity is more than any process needs, and keeps calculations with a capacity from overflowing.
const maxCapacity = min(1<<40, math.MaxInt)

// Capacity returns the bytes that the process can use: GOMEMLIMIT if that is set, and otherwise three quarters of the
// memory of its machine or its control group, such as a container or a systemd unit. It is at most 1 TiB, which is
// also the result if neither is known.
func Capacity() int {
	if limit := debug.SetMemoryLimit(-1); os.Getenv("GOMEMLIMIT") != "" && limit != math.MaxInt64 {
		return int(min(limit, maxCapacity))
	}
	available := uint64(math.MaxUint64)
	for _, provider := range []memlimit.Provider{memlimit.FromCgroup, memlimit.FromSystem} {
		if limit, err := provider(); err == nil { // an error means that there is no limit, or that it cannot be read
			available = min(available, limit)
		}
	}
	return int(min(available/4*3, maxCapacity))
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
	return int64(samples[0].Value.Uint64() + samples[1].Value.Uint64())
}
