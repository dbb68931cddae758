package heap_test

import (
	"math"
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// TestTune runs each case in a process of its own, because Tune cannot be undone.
func TestTune(t *testing.T) {
	for name, c := range map[string]struct {
		gogc, gomemlimit string
		keep, wantLimit  int64
	}{
		"no limit":          {wantLimit: math.MaxInt64},
		"a cache":           {keep: 1 << 30, wantLimit: 1489816780},
		"GOGC is set":       {gogc: "80", keep: 1 << 30, wantLimit: math.MaxInt64},
		"GOMEMLIMIT is set": {gomemlimit: "500MiB", keep: 1 << 30, wantLimit: 500 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("GOGC", c.gogc)
			t.Setenv("GOMEMLIMIT", c.gomemlimit)
			if testkit.RerunAlone(t) {
				return
			}
			runtime.MemProfileRate = 512 << 10
			heap.Tune(c.keep)
			if runtime.MemProfileRate != 4<<20 {
				t.Errorf("the heap profile has a sample every %d bytes, want 4 MiB", runtime.MemProfileRate)
			}
			if limit := debug.SetMemoryLimit(-1); limit != c.wantLimit {
				t.Errorf("the memory limit is %d, want %d", limit, c.wantLimit)
			}
		})
	}
}

func TestLimitFollowsLiveData(t *testing.T) {
	t.Setenv("GOGC", "")
	t.Setenv("GOMEMLIMIT", "")
	if testkit.RerunAlone(t) {
		return
	}
	const size = 256 << 20
	heap.Tune(1)
	data := make([]byte, size)
	runtime.GC()
	testkit.Until(t, "the limit rises", func() bool { return debug.SetMemoryLimit(-1) > 2*size })
	runtime.KeepAlive(data)
	runtime.GC()
	testkit.Until(t, "the limit falls", func() bool { return debug.SetMemoryLimit(-1) < 2*size })
}
