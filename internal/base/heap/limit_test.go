package heap

import "testing"

func TestLimitLeavesRoomWithinCapacity(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct{ live, keep, capacity, want int64 }{
		"an empty cache":                   {live: 20, keep: 250, capacity: 8000, want: 428},
		"a full cache, and more beside it": {live: 400, keep: 250, capacity: 8000, want: 736},
		"the container of a 2 GB server":   {live: 400, keep: 250, capacity: 675, want: 675},
		"a cache that hardly fits":         {live: 400, keep: 250, capacity: 300, want: 428},
	} {
		if got := (limitFor(c.live*mib, c.keep*mib, c.capacity*mib) - ballastBytes) / mib; got != c.want {
			t.Errorf("%s: the limit is %d MiB without the ballast, want %d", name, got, c.want)
		}
	}
}
