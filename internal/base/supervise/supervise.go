// Package supervise restarts a component of a process when it fails, and paces the retries of other operations.
package supervise

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// Run calls run repeatedly until ctx is done. Between calls it backs off exponentially from 100 ms
// to 5 s. The backoff resets after a call that lasts more than a minute.
func Run(ctx context.Context, logger *slog.Logger, name string, run func(context.Context) error) {
	backoff := Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for {
		began := time.Now()
		err := run(ctx)
		if ctx.Err() != nil {
			if err != nil && !errors.Is(err, context.Canceled) {
				logger.Warn("a part did not stop cleanly", "part", name, "error", err)
			}
			return
		}
		if time.Since(began) > time.Minute {
			backoff.Reset()
		}
		pause := backoff.Next()
		logger.Error("a part failed; restarting it", "part", name, "error", err, "pause", pause)
		if Sleep(ctx, pause) != nil {
			return
		}
	}
}

// Sleep waits for d or until ctx is done, and returns ctx.Err().
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Signal wakes the receiver of a channel with capacity 1. It does not block, so signals that arrive together count as one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
