package member

import (
	"testing"
	"time"
)

// A reader is not reported as lagging if it keeps catching up, or if its topic is idle.
func TestLagDetectorFiresOnlyAfterLimit(t *testing.T) {
	now := time.Unix(0, 0)
	d := lagDetector{limit: 10 * time.Second}
	check := func(what string, after time.Duration, read, end int64, lags bool) {
		t.Helper()
		now = now.Add(after)
		if err := d.check(read, end, now); (err != nil) != lags {
			t.Errorf("%s: %v, want lags: %v", what, err, lags)
		}
	}
	check("nothing new", time.Second, 5, 5, false)
	check("much later", time.Hour, 5, 5, false)
	check("new records", time.Second, 5, 8, false)
	check("within the limit", 9*time.Second, 5, 8, false)
	check("caught up", 9*time.Second, 8, 8, false)
	check("idle", time.Hour, 8, 8, false)
	check("a broker that is behind", time.Second, 8, 7, false)
	check("much later", time.Hour, 8, 7, false)
	check("new records", time.Second, 8, 9, false)
	check("caught up, but more has arrived", 9*time.Second, 9, 20, false)
	check("within the limit", 9*time.Second, 9, 20, false)
	check("exactly at the limit", time.Second, 9, 30, false)
	check("past the limit", time.Second, 9, 30, true)
}
