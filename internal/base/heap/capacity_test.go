package heap

import (
	"runtime"
	"testing"
)

func TestGarbageIsNotLive(t *testing.T) {
	const capacity = 256 << 20
	data := make([]byte, capacity)
	runtime.GC()
	if new(Gauge).Live() < capacity {
		t.Error("live data does not count")
	}
	runtime.KeepAlive(data)
	runtime.GC()
	if new(Gauge).Live() >= capacity {
		t.Error("garbage counts")
	}
}

func TestCapacityIsKnownOnLinux(t *testing.T) {
	if got := Capacity(); runtime.GOOS == "linux" && (got < 64<<20 || got > maxCapacity) {
		t.Errorf("capacity = %d bytes", got)
	}
}
