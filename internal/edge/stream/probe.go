package stream

import (
	"context"
	"sync"
	"time"
)

// probeInterval is the minimum time between two probes of the log, and probeTimeout limits one.
const probeInterval, probeTimeout = 5 * time.Second, 15 * time.Second

// Probe finds out whether the edge can reach the log. The readers of the log retry without reporting an error, so only the
// absence of heartbeats can tell a client to try another edge. It is safe for concurrent use.
type Probe struct {
	ask     func(context.Context) error
	ctx     context.Context //nolint:containedctx // it sets the lifetime of the probes
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex
	probing time.Time // when the running probe began, or zero
	probed  time.Time // when the last probe ended
	cutOff  bool      // the last probe failed
}

// NewProbe returns a Probe that calls ask while there are streams. The caller must call Close.
func NewProbe(ask func(context.Context) error) *Probe {
	p := &Probe{ask: ask}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// Close cancels a running probe and waits for it.
func (p *Probe) Close() {
	p.mu.Lock()
	p.cancel()
	p.mu.Unlock()
	p.running.Wait()
}

// state returns the result of the last probe, and whether the running one is overdue. It starts another if that result is
// old, and does not block.
func (p *Probe) state() (reachable, slow bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.probing.IsZero() && time.Since(p.probed) >= probeInterval && p.ctx.Err() == nil {
		p.probing = time.Now()
		p.running.Go(p.run)
	}
	return !p.cutOff, Overdue(p.probing)
}

func (p *Probe) run() {
	ctx, cancel := context.WithTimeout(p.ctx, probeTimeout)
	defer cancel()
	err := p.ask(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.probing, p.probed, p.cutOff = time.Time{}, time.Now(), err != nil
}
