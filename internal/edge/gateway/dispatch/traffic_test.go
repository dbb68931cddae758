package dispatch

import (
	"testing"
	"time"
)

// The portal's pages assume these bounds.
func TestTrafficBuckets(t *testing.T) {
	for d, want := range map[time.Duration]int{0: 0, 251 * time.Microsecond: 1, time.Millisecond: 4, time.Second: 24, time.Hour: 36} {
		var counted traffic
		counted.addDuration(d)
		if counted.durations[want].Load() != 1 {
			t.Errorf("%v is not in bucket %d", d, want)
		}
	}
}
