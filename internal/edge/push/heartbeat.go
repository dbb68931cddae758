package push

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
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
	probing bool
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

// start returns the heartbeat of a stream, whose send function must send one HEARTBEAT event. Other events do not
// postpone a heartbeat, or its timing could reveal a change that the caller may not see.
func (h *heartbeats) start(requestedMs uint32, send func() error) livelist.Heartbeat {
	return livelist.Heartbeat{Due: time.Tick(defaults.Heartbeat(requestedMs)), Send: func() error {
		if !h.logReachable() {
			return nil
		}
		return send()
	}}
}

// logReachable returns the result of the last probe, and starts another if that result is old. It does not block.
func (h *heartbeats) logReachable() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.probing && time.Since(h.probed) >= probeInterval && h.ctx.Err() == nil {
		h.probing = true
		h.probes.Go(h.probe)
	}
	return !h.cutOff
}

func (h *heartbeats) probe() {
	ctx, cancel := context.WithTimeout(h.ctx, lookupTimeout)
	defer cancel()
	partitions := h.log.Layout().Partitions(logreader.KindStorage)
	_, err := h.log.End(ctx, partitions[:min(1, len(partitions))])
	h.mu.Lock()
	defer h.mu.Unlock()
	h.probing, h.probed, h.cutOff = false, time.Now(), err != nil
}
