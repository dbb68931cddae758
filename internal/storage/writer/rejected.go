package writer

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
)

const (
	// rejectedInterval is the time between checks for rejected rows, and before their first retry.
	rejectedInterval = time.Second
	// maxRetryInterval is the maximum time between retries of the rejected rows.
	maxRetryInterval = time.Minute
)

// watchRejected reports the target's rejected rows and retries them with a growing interval, for as
// long as the writer is active. It runs on its own goroutine until ctx ends.
func (w *Writer) watchRejected(ctx context.Context) {
	var known []storageapi.RejectedRow
	var retry time.Time
	pauses := supervise.Backoff{Min: rejectedInterval, Max: maxRetryInterval}
	for supervise.Sleep(ctx, rejectedInterval) == nil {
		read := w.cfg.Target.RejectedRows
		if len(known) > 0 && time.Now().After(retry) { // a retry writes, so unlike the check it backs off
			read = w.cfg.Target.RetryRejected
			retry = time.Now().Add(pauses.Next())
		}
		var rows []storageapi.RejectedRow
		if w.active.Load() { // only the active writer may retry rows, and it alone reports them
			limited, cancel := context.WithTimeout(ctx, maxRetryInterval)
			var err error
			rows, err = read(limited)
			cancel()
			if err != nil {
				w.cfg.Logger.Debug("cannot read or retry the rejected rows", "error", err)
				continue // the last known rows stay reported
			}
			if len(known) > 0 && len(rows) == 0 {
				w.cfg.Logger.Info("all rejected rows have been written")
			}
		}
		if len(rows) > len(known) { // a new row may have a cause that passes, so it should not inherit the long pause
			retry = time.Time{}
			pauses.Reset()
		}
		known = rows
		w.status.mu.Lock()
		w.status.rejected = rows
		w.status.mu.Unlock()
	}
}
