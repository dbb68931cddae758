package monitor

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
)

func TestRequestWatchReportsLastingFailures(t *testing.T) {
	// Each character is one second. f is a failure, s a shed request, and ? an error that a client can provoke.
	quiet := func(n int) string { return strings.Repeat(".", n) }
	for _, c := range []struct {
		name, events string
		broken       bool // the probe fails
		// The stall is reported from the second from until the second to, with this cause.
		from, to int
		cause    string
	}{
		{name: "failures", events: "fffffffffffff" + quiet(20), from: 10, to: 27, cause: "latest"},
		{name: "overload", events: "s....s....s" + quiet(20), from: 10, to: 25, cause: "the edge has reached edge.max_in_flight"},
		{name: "the probe names the cause", events: "fffffffffffff", broken: true, from: 10, to: 13, cause: "probe"},
		{name: "one wave of timeouts", events: "?" + quiet(90), broken: true, from: 10, to: 70, cause: "probe"},
		{name: "a failover", events: "ffffffff" + quiet(20)},
		{name: "two blips", events: "f" + quiet(12) + "f" + quiet(20)},
		{name: "a hostile client", events: strings.Repeat("?", 60)},
		{name: "no requests", events: quiet(60), broken: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			probes := 0
			w := requestWatch{probe: func(context.Context) (d Diagnosis) {
				probes++
				if c.broken {
					d.Cause = "probe"
				}
				return d
			}}
			s, start := dispatch.Status{LastFailure: "latest"}, time.Now()
			counters := map[rune]*uint64{'f': &s.Failed, 's': &s.Shed, '?': &s.Unclear, '.': new(uint64)}
			for i, event := range c.events {
				*counters[event]++
				var got, want string
				if stalls := w.sample(t.Context(), s, start.Add(time.Duration(i)*time.Second)); len(stalls) > 0 {
					got = stalls[0].GetCause()
				}
				if i >= c.from && i < c.to {
					want = "requests are failing: " + c.cause
				}
				if got != want {
					t.Fatalf("after %d s, the stall is %q, want %q", i, got, want)
				}
			}
			if most := len(c.events)/5 + 1; probes > most {
				t.Errorf("%d probes, want at most %d", probes, most)
			}
		})
	}
}
