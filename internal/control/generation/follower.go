package generation

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// lookupTimeout bounds a lookup of offsets.
	lookupTimeout = 5 * time.Second
	// passedInterval is how often a Follower checks whether its reader has finished a retired
	// generation.
	passedInterval = 200 * time.Millisecond
	// recheckInterval is how often a Follower checks that the brokers have not expired its change handler's group
	// offsets in the storage topics of retired generations. Follower.recommit explains why those offsets are
	// needed.
	recheckInterval = time.Hour
	// recommitTimeout limits the time spent restoring the group offsets of a retired generation,
	// because newer changes are not read in the meantime.
	recommitTimeout = 30 * time.Second
)

// Pauses reports the pauses that operators have set.
type Pauses interface {
	// Announced is closed once the pauses are known.
	Announced() <-chan struct{}
	// TargetPaused reports whether a storage target or a change handler is paused.
	TargetPaused(name string) bool
	// PausesChanged returns a channel that is closed at the next change.
	PausesChanged() <-chan struct{}
}

// Follower runs a change handler on each generation of a Concern's storage topic in turn. It starts a
// generation only after the reader has passed the previous one, which keeps the changes of an
// instance in order.
type Follower struct {
	Log      kafka.Config
	Versions *Tracker
	Pauses   Pauses
	Concern  string
	// Name is the name of the change handler.
	Name string
	// State returns the latest state of the platform topic that the process has read.
	State func() *registry.State
	// Read consumes the storage topic of one generation until its context is done. If its group has
	// no committed offsets, it must commit them at startup.
	Read func(ctx context.Context, topic string) error
}

// Run runs the reader, except while it is paused, until ctx is done or the reader fails.
func (f *Follower) Run(ctx context.Context) error {
	return UnlessPaused(ctx, f.Pauses, f.Name, f.follow)
}

// UnlessPaused calls run whenever the named reader is not paused, and cancels it when the reader is
// paused. It returns when ctx is done or run fails.
func UnlessPaused(ctx context.Context, pauses Pauses, name string, run func(context.Context) error) error {
	select {
	case <-pauses.Announced():
	case <-ctx.Done():
		return nil
	}
	for {
		awaitPaused(ctx, pauses, name, false)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // cancellation by the caller is not an error
		}
		if err := RunUntil(ctx, run, func(ctx context.Context) { awaitPaused(ctx, pauses, name, true) }); err != nil {
			return err
		}
	}
}

// awaitPaused returns when the reader's pause state equals paused, or ctx is done.
func awaitPaused(ctx context.Context, pauses Pauses, name string, paused bool) {
	for {
		changed := pauses.PausesChanged() // before the check, so that a change in between is not missed
		if pauses.TargetPaused(name) == paused {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// follow runs the reader until ctx is done, always on the oldest generation that it has not
// finished.
func (f *Follower) follow(ctx context.Context) error {
	for ctx.Err() == nil {
		config := f.Versions.Version().GetConfig()
		c, err := topology.ConcernOf(config, f.Concern)
		if err != nil {
			return err
		}
		generation := c.GetGeneration()
		for _, r := range c.GetRetired() {
			// If the check fails, read this generation anyway. The reader reports the outage.
			if passed, err := f.passed(ctx, config, c, r); err != nil || !passed {
				generation = r.GetGeneration()
				break
			}
		}
		if generation == c.GetGeneration() {
			if err := f.recommit(ctx, config, c); err != nil {
				return err
			}
		}
		if err := f.read(ctx, config, generation, func(ctx context.Context) { f.awaitPassed(ctx, generation) }); err != nil {
			return err
		}
	}
	return nil
}

// read runs the reader on one generation, and stops it when the callback named until returns.
func (f *Follower) read(ctx context.Context, config *rkcyv1.PlatformConfig, generation uint32, until func(context.Context)) error {
	topic := topology.NewNames(config).Of(f.Concern, topology.KindStorage, generation)
	return RunUntil(ctx, func(ctx context.Context) error { return f.Read(ctx, topic) }, until)
}

func (f *Follower) passed(
	ctx context.Context, config *rkcyv1.PlatformConfig, c *rkcyv1.ConcernConfig, r *rkcyv1.RetiredGeneration,
) (passed bool, err error) {
	err = withProgress(ctx, f.Log, config, f.State(), func(p *Progress) error {
		passed, err = p.Passed(ctx, c, r, f.Name)
		return err
	})
	return passed, err
}

// awaitPassed blocks until the given generation is retired and the reader has applied all its
// changes. It also returns if the offsets of an earlier generation must be recommitted, or if ctx
// is done.
func (f *Follower) awaitPassed(ctx context.Context, generation uint32) {
	recheck := time.NewTicker(recheckInterval)
	defer recheck.Stop()
	for ctx.Err() == nil {
		v, changed := f.Versions.Current()
		c, _ := topology.ConcernOf(v.GetConfig(), f.Concern)
		var poll <-chan time.Time
		for _, r := range c.GetRetired() {
			if r.GetGeneration() == generation {
				if passed, err := f.passed(ctx, v.GetConfig(), c, r); err == nil && passed {
					return
				}
				poll = time.After(passedInterval)
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-poll:
		case <-recheck.C:
			if generation == c.GetGeneration() && len(f.uncommitted(ctx, v.GetConfig(), c, c.GetRetired()...)) > 0 {
				return
			}
		}
	}
}

// recommit restores the group offsets of retired generations that the reader has finished. This is
// necessary because maintenance deletes a retired topic only once those offsets have reached its
// end. An offset can be missing because a process died before committing it, or because the brokers
// expired it after a week without a subscriber.
func (f *Follower) recommit(ctx context.Context, config *rkcyv1.PlatformConfig, c *rkcyv1.ConcernConfig) error {
	for _, r := range f.uncommitted(ctx, config, c, c.GetRetired()...) {
		limited, cancel := context.WithTimeout(ctx, recommitTimeout)
		err := f.read(limited, config, r.GetGeneration(), func(ctx context.Context) {
			for len(f.uncommitted(ctx, config, c, r)) > 0 {
				_ = supervise.Sleep(ctx, passedInterval)
			}
		})
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// uncommitted returns the given retired generations that, according to the group offsets, the
// reader has not finished. It ignores errors, because recommitting is not urgent.
func (f *Follower) uncommitted(
	ctx context.Context, config *rkcyv1.PlatformConfig, c *rkcyv1.ConcernConfig, retired ...*rkcyv1.RetiredGeneration,
) (out []*rkcyv1.RetiredGeneration) {
	if len(retired) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	_ = withProgress(ctx, f.Log, config, f.State(), func(p *Progress) error {
		for _, r := range retired {
			if passed, err := p.Passed(ctx, c, r, f.Name); err == nil && !passed {
				out = append(out, r)
			}
		}
		return nil
	})
	return out
}
