package stream

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestFailedHeartbeatEndsTheHandler(t *testing.T) {
	banned := errors.New("banned")
	for _, panics := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			probe := NewProbe(func(context.Context) error { return nil })
			defer probe.Close()
			cfg := Config{Interval: time.Second, Probe: probe, Heartbeat: func(bool) any { return nil }, Send: func(any) error {
				if panics {
					panic(banned)
				}
				return banned
			}}
			defer func() {
				if p := recover(); (p != nil) != panics {
					t.Errorf("recovered %v", p)
				}
			}()
			err := Serve(t.Context(), cfg, func(ctx context.Context, s *Stream) error {
				s.Start(func() bool { return false })
				<-ctx.Done()
				return ctx.Err()
			})
			if !errors.Is(err, banned) {
				t.Errorf("got %v", err)
			}
		})
	}
}
