package processor

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

// slowHandlerAfter is how long a handler may run before somebody is told. It
// cannot be ended from outside, and while it runs nothing else of its worker
// does.
const slowHandlerAfter = 10 * time.Second

// runningHandler is one call of a handler.
type runningHandler struct {
	ctx     concern.Context
	command string
	// number counts the calls; 0: none runs.
	number uint64
}

// watchdog reports handlers that do not come back. The worker's goroutine calls
// begin and end, another one watch.
type watchdog struct {
	mu      sync.Mutex
	running runningHandler
	calls   uint64
	// blocked says that the one that runs is late.
	blocked atomic.Bool
	// late is the call for which blocked was last set, and lateSince when it was first seen.
	late      runningHandler
	lateSince time.Time
}

// blockedHandler returns the running handler if it is late.
func (d *watchdog) blockedHandler() (h runningHandler, since time.Time, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.late, d.lateSince, d.late.number != 0 && d.late.number == d.running.number
}

// begin is called before a handler runs, end behind it. Both do nothing on nil.
func (d *watchdog) begin(ctx concern.Context, command string) {
	if d != nil {
		d.mu.Lock()
		d.calls++
		d.running = runningHandler{ctx, command, d.calls}
		d.mu.Unlock()
	}
}

func (d *watchdog) end() {
	if d != nil {
		d.mu.Lock()
		d.running.number = 0
		d.mu.Unlock()
	}
}

// watch looks at the handler that runs, ten times in patience, until ctx ends.
func (d *watchdog) watch(ctx context.Context, logger *slog.Logger, patience time.Duration) {
	tick := time.NewTicker(patience / 10)
	defer tick.Stop()
	var seen runningHandler
	var since time.Time
	for {
		var now time.Time
		select {
		case <-ctx.Done():
			return
		case now = <-tick.C:
		}
		d.mu.Lock()
		at := d.running
		d.mu.Unlock()
		if at.number != seen.number {
			if d.blocked.Swap(false) {
				logger.Warn("a handler has come back", append(seen.describe(), "took_at_least", now.Sub(since).Round(time.Millisecond))...)
			}
			seen, since = at, now
			continue
		}
		if at.number != 0 && now.Sub(since) >= patience && !d.blocked.Swap(true) {
			d.mu.Lock()
			d.late, d.lateSince = at, since
			d.mu.Unlock()
			logger.Error("a handler does not come back; its worker's partitions stand still until it does or the process is killed",
				append(at.describe(), "for", now.Sub(since).Round(time.Millisecond))...)
		}
	}
}

func (h *runningHandler) describe() []any {
	return []any{"txn_id", h.ctx.TxnID().String(), "concern", h.ctx.Concern(), "key", h.ctx.Key(), "command", h.command}
}
