package client_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

func TestKeysAreDatedByEdgeClock(t *testing.T) {
	for _, skew := range []time.Duration{0, 25 * time.Hour, -25 * time.Hour} {
		g, clock := &game{}, func() time.Time { return time.Now().Add(skew) }
		c := connect(t, serveServices(t, edge.Config{Clock: clock}, services(g)))
		for i := range 2 {
			if _, err := create(t.Context(), c, "p"); err != nil {
				t.Fatal(err)
			}
			key := g.seen()[i]
			ms, err := strconv.ParseInt(strings.Replace(key, "-", "", 1)[:12], 16, 64)
			if err != nil || key[14] != '7' || clock().Sub(time.UnixMilli(ms)).Abs() > time.Hour {
				t.Errorf("the key %s is from %v, but the edge's time is %v", key, time.UnixMilli(ms), clock())
			}
		}
	}
}
