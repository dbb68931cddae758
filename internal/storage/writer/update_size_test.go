package writer

import (
	"testing"
	"time"
)

func TestPauseGrowsWithLargeUpdatesUnlessTheyAreSlow(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		changes    int
		took, want time.Duration
	}{
		{1, ms, 100 * ms},
		{1, 300 * ms, 100 * ms},
		{1500, 50 * ms, 200 * ms},
		{9000, 300 * ms, 400 * ms},
		{40_000, 1500 * ms, 100 * ms},
	} {
		if got := pauseAfter(c.changes, c.took, 100*ms); got != c.want {
			t.Errorf("after %d changes in %v, the pause is %v, want %v", c.changes, c.took, got, c.want)
		}
	}
}
