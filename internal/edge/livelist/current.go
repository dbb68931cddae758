package livelist

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This file keeps the promise that a live list is current, or says that it is not. See docs/design/live-queries.md#stale-data.

// awaitAcknowledged waits until the tracker has applied every transaction that was acknowledged before the call. It needs
// no database, so a slow one does not delay it.
func (t *tracker) awaitAcknowledged(ctx context.Context) error {
	name := t.concern.GetName()
	late := txn.Errorf(errcode.Unavailable,
		"the latest changes of %s have not arrived; try again, and run \"status\" if this persists", name)
	ctx, cancel := context.WithTimeoutCause(ctx, loadTimeout, late)
	defer cancel()
	want, err := t.hub.cfg.Positions(ctx, name)
	if err != nil {
		return txn.Errorf(errcode.Unavailable, "cannot find the latest changes of %s; try again: %w", name, err)
	}
	if err := t.awaitStart(ctx); err != nil {
		return err
	}
	for {
		t.mu.Lock()
		reached, progress := t.cuts.includes(want), t.progress
		t.mu.Unlock()
		if reached {
			return nil
		}
		select {
		case <-progress:
		case <-t.ctx.Done():
			return context.Cause(t.ctx)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// isStale reports whether the changes or their cuts are held back, or a window has waited too long for a refill. The former
// holds for all lists of the Concern alike, so it does not tell whether a waiting change matches a filter.
func (t *tracker) isStale(w *window) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return stream.Overdue(t.changes.Unconfirmed()) || stream.Overdue(t.cuts.held) || stream.Overdue(w.short)
}

// reload loads a window that has reached its maximum age. It thus finds the rows that have not come through the log, such
// as those of a migration. The window stays current meanwhile.
func (t *tracker) reload(w *window) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if w.ctx.Err() == nil {
		w.expiry.Reset(stream.MaxAge())
		t.load(w)
	}
}
