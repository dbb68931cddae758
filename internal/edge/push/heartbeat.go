package push

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
)

// probeInterval is the minimum time between two probes of the log.
const probeInterval = 5 * time.Second

// heartbeats paces the heartbeats of all streams. It withholds them while the edge cannot reach the log: the readers
// of the log retry without reporting an error, so only silence can tell a client to try another edge. Its methods are
// safe for concurrent use.
type heartbeats struct {
	log    Log
	ctx    context.Context //nolint:containedctx // it sets the lifetime of the probes
	cancel context.CancelFunc
	probes sync.WaitGroup

	mu      sync.Mutex
	probing time.Time // when the running probe began, or zero
	probed  time.Time // when the last probe ended
	cutOff  bool      // the last probe failed
}

func newHeartbeats(log Log) *heartbeats {
	h := &heartbeats{log: log}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// close cancels a running probe and waits for it.
func (h *heartbeats) close() {
	h.mu.Lock()
	h.cancel()
	h.mu.Unlock()
	h.probes.Wait()
}

// start returns the heartbeat of the stream with the context ctx, whose send function must send one HEARTBEAT event. Other
// events do not postpone a heartbeat, or its timing could reveal a change that the caller may not see. The caller must call
// stop.
func (h *heartbeats) start(ctx context.Context, requestedMs uint32, send func(stale bool) error) (_ livelist.Heartbeat, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	t := &throttle{account: budget.From(ctx)}
	beat := livelist.Heartbeat{Due: time.Tick(defaults.Heartbeat(requestedMs)), Send: func(stale bool) error {
		reachable, slow := h.logState()
		if !reachable {
			return nil
		}
		throttled := t.check(ctx)
		return send(stale || slow || throttled)
	}}
	return beat, func() {
		cancel()
		t.trials.Wait()
	}
}

// logState returns the result of the last probe, and whether the running one is overdue. It starts another if that result is
// old, and does not block.
func (h *heartbeats) logState() (reachable, slow bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.probing.IsZero() && time.Since(h.probed) >= probeInterval && h.ctx.Err() == nil {
		h.probing = time.Now()
		h.probes.Go(h.probe)
	}
	return !h.cutOff, livelist.Overdue(h.probing)
}

func (h *heartbeats) probe() {
	ctx, cancel := context.WithTimeout(h.ctx, lookupTimeout)
	defer cancel()
	partitions := h.log.Layout().Partitions(logreader.KindStorage)
	_, err := h.log.End(ctx, partitions[:min(1, len(partitions))])
	h.mu.Lock()
	defer h.mu.Unlock()
	h.probing, h.probed, h.cutOff = time.Time{}, time.Now(), err != nil
}
