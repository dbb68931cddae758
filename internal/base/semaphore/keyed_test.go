package semaphore

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestKeyedLimitsEachKeyAndForgetsIdleKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, errTimeout := Keyed[string]{Permits: 2}, errors.New("timeout")
		acquire := func(key string, want error) (release func()) {
			t.Helper()
			ctx, cancel := context.WithTimeoutCause(t.Context(), time.Minute, errTimeout)
			defer cancel()
			release, err := s.Acquire(ctx, key)
			if !errors.Is(err, want) {
				t.Fatalf("Acquire(%q) returned %v, want %v", key, err, want)
			}
			return release
		}
		first, second := acquire("a", nil), acquire("a", nil)
		acquire("a", errTimeout)
		acquire("b", nil)()

		time.AfterFunc(time.Second, first)
		third := acquire("a", nil)
		acquire("a", errTimeout)
		second()
		third()
		if len(s.byKey) > 0 {
			t.Errorf("%d keys remain", len(s.byKey))
		}
	})
}
