package generation

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Tracker holds the latest platform version, and the repartition that is in progress. It is safe
// for concurrent use.
type Tracker struct {
	mu      sync.Mutex
	version *rkcyv1.PlatformVersion
	// repartition is the ID of the repartition in progress, or "".
	repartition string
	// leaseEnd is when the processor stops waiting for the repartition in progress, even if it has no outcome yet:
	// registry.RepartitionLease after the Tracker saw the announcement.
	leaseEnd time.Time
	changed  chan struct{}
}

// NewTracker returns a Tracker without a version.
func NewTracker() *Tracker { return &Tracker{changed: make(chan struct{})} }

// Current returns the latest version, and a channel that is closed when the version changes or a
// repartition starts or ends.
func (t *Tracker) Current() (v *rkcyv1.PlatformVersion, changed <-chan struct{}) {
	v, _, changed = t.snapshot()
	return v, changed
}

// Version returns the latest version, or nil before the first Update.
func (t *Tracker) Version() *rkcyv1.PlatformVersion {
	v, _, _ := t.snapshot()
	return v
}

// snapshot returns the latest version, how much longer the processor must wait for the repartition in progress
// (0 if there is none), and a channel that is closed when the version changes or a repartition starts or ends.
func (t *Tracker) snapshot() (v *rkcyv1.PlatformVersion, lease time.Duration, changed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.repartition != "" {
		if lease = time.Until(t.leaseEnd); lease <= 0 {
			t.repartition = ""
		}
	}
	return t.version, max(lease, 0), t.changed
}

// Update records a published version. It ignores a version that is not newer than the current one.
func (t *Tracker) Update(v *rkcyv1.PlatformVersion) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if v.GetVersion() <= t.version.GetVersion() {
		return
	}
	if !Same(t.version.GetConfig(), v.GetConfig()) { // the repartition has published, so its outcome need not be awaited
		t.repartition = ""
	}
	t.version = v
	t.notifyLocked()
}

// WatchRepartitions follows the announcements of repartitions until ctx is done.
func (t *Tracker) WatchRepartitions(ctx context.Context, log kafka.Config, names topology.Names) error {
	err := registry.FollowRepartitions(ctx, log, names, t.announce)
	if err == nil && ctx.Err() == nil {
		return errors.New("the reader of repartition announcements stopped unexpectedly")
	}
	return err
}

// announce records the start or the end of a repartition.
func (t *Tracker) announce(op *rkcyv1.Operation) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case op.GetOutcome() == "":
		t.repartition, t.leaseEnd = op.GetId(), time.Now().Add(registry.RepartitionLease)
	case op.GetId() == t.repartition: // the late outcome of an earlier one must not end the wait
		t.repartition = ""
	}
	t.notifyLocked()
}

func (t *Tracker) notifyLocked() {
	close(t.changed)
	t.changed = make(chan struct{})
}

// Run calls process with the current version, and cancels it when a repartition starts, a Concern is added, or a
// generation, the message limit or the response topic changes. Once any repartition has ended or its lease has expired,
// Run calls process again with the version that is current then. It returns when ctx is done or process fails.
func (t *Tracker) Run(ctx context.Context, logger *slog.Logger, process func(context.Context, *rkcyv1.PlatformVersion) error) error {
	for ctx.Err() == nil {
		v, lease, changed := t.snapshot()
		if lease > 0 {
			logger.Info("the processor is stopped during a repartition", "at_most", lease.Round(time.Second))
			select {
			case <-ctx.Done():
			case <-changed:
			case <-time.After(lease):
			}
			continue
		}
		err := RunUntil(ctx, func(ctx context.Context) error { return process(ctx, v) },
			func(ctx context.Context) { t.awaitRepartition(ctx, v) })
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitRepartition returns when a repartition starts, a generation of v is retired, a Concern is added, the
// message limit changes, or ctx is done.
func (t *Tracker) awaitRepartition(ctx context.Context, v *rkcyv1.PlatformVersion) {
	for {
		current, lease, changed := t.snapshot()
		// Same looks only at the Concerns of its first argument, so the second call finds one that was added.
		if lease > 0 || !Same(v.GetConfig(), current.GetConfig()) || !Same(current.GetConfig(), v.GetConfig()) ||
			topology.MessageBytes(v.GetConfig()) != topology.MessageBytes(current.GetConfig()) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// RunUntil calls both functions concurrently, and cancels the context of run(ctx) when until(ctx)
// returns. until(ctx) must return once its own context is done.
func RunUntil(ctx context.Context, run func(context.Context) error, until func(context.Context)) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		defer cancel()
		until(ctx)
	})
	return run(ctx)
}

// Same reports whether every Concern of a has the same generation in b.
func Same(a, b *rkcyv1.PlatformConfig) bool {
	generations := map[string]uint32{}
	for _, c := range b.GetConcerns() {
		generations[c.GetName()] = c.GetGeneration()
	}
	return !slices.ContainsFunc(a.GetConcerns(), func(c *rkcyv1.ConcernConfig) bool {
		return generations[c.GetName()] != c.GetGeneration()
	})
}
