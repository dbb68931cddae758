package livequery

import (
	"slices"
	"testing"
	"time"
)

func TestQueryIsLargeOnceItHasNoSlack(t *testing.T) {
	const cheap, preempted, medium, huge = 100 * time.Microsecond, 1800 * time.Microsecond, 9 * time.Millisecond, time.Second
	type costs = []time.Duration
	for name, c := range map[string]struct {
		costs costs
		// want has the size after each of the last runs.
		want string
	}{
		"one run is preempted":        {costs{cheap, preempted, cheap}, "sss"},
		"it has never been small":     {costs{preempted, preempted}, "LL"},
		"its first run is preempted":  {costs{preempted, cheap, preempted}, "Lss"},
		"it grows":                    {costs{cheap, medium, medium, medium, medium}, "sssLL"},
		"it is made expensive":        {costs{cheap, huge, preempted, cheap}, "sLLs"},
		"it alternates":               {slices.Repeat(costs{cheap, medium}, 4), "sssssLsL"},
		"cheap runs restore slack":    {slices.Concat(costs{cheap, huge}, slices.Repeat(costs{cheap}, 8), costs{preempted}), "s"},
		"the slack cannot be hoarded": {slices.Concat(slices.Repeat(costs{cheap}, 1000), costs{medium, medium, medium}), "ssL"},
	} {
		var s size
		var sizes []byte
		for _, cost := range c.costs {
			s.record(cost)
			sizes = append(sizes, map[bool]byte{false: 's', true: 'L'}[s.large])
		}
		if got := string(sizes[len(sizes)-len(c.want):]); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
