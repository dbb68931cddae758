package node

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// reader works on the storage topic of one generation.
type reader interface {
	Run(ctx context.Context) error
	Status() writer.Status
}

// storageWorker is the storage worker of one Concern and one target, or a consumer, whose name is target.
type storageWorker struct {
	concern, target string
	open            func(topic string, generation uint32) (reader, error)
	// passed reports whether the target has all of a former generation.
	passed       func(context.Context, *rkcyv1.RetiredGeneration) (bool, error)
	stream       kafka.Config
	moves        *moves
	now          atomic.Pointer[reader]
	presence     *presence
	toldInterval time.Duration
}

// storageRole has the storage workers and the consumers of a node.
type storageRole struct {
	cfg      *Config
	targets  map[string]Target
	presence *presence
	moves    *moves
	// toldInterval is how often storage workers check that the brokers still have their offsets.
	toldInterval time.Duration

	mu      sync.Mutex
	writers []*storageWorker
}

// addWriters makes the writers of the node's targets, in the order of the
// platform file.
func (r *storageRole) addWriters(router *topology.Router) {
	names := router.Names()
	var writers []*storageWorker
	for _, t := range r.cfg.writtenTargets() {
		for _, c := range r.cfg.usedConcerns() {
			name := c.Definition.Name
			target := r.targets[t.GetName()]
			cfg := writer.Config{
				Stream: r.cfg.log(), Group: names.StorageGroup(name, t.GetName()), Concern: name,
				Target: target, SessionTimeout: r.cfg.SessionTimeout,
				Logger: r.cfg.Logger.With("target", t.GetName()), TargetName: t.GetName(),
				TracerProvider: r.cfg.TracerProvider, MeterProvider: r.cfg.MeterProvider,
			}
			writers = append(writers, &storageWorker{
				concern: name, target: t.GetName(), presence: r.presence, moves: r.moves, toldInterval: r.toldInterval, stream: cfg.Stream,
				open: func(topic string, generation uint32) (reader, error) {
					cfg.Topic, cfg.Generation = topic, generation
					return writer.New(cfg)
				},
				passed: func(ctx context.Context, r *rkcyv1.RetiredGeneration) (bool, error) {
					return hasPassed(ctx, target, name, r)
				},
			})
		}
	}
	writers = append(writers, r.consumers(names)...)
	r.mu.Lock()
	r.writers = writers
	r.mu.Unlock()
}

// run writes until ctx ends, but not while the target is paused.
func (w *storageWorker) run(ctx context.Context) error {
	select {
	case <-w.presence.announced: // so that it is known what is paused
	case <-ctx.Done():
		return nil
	}
	for ctx.Err() == nil {
		changed := w.presence.change()
		if w.presence.targetPaused(w.target) {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		if err := w.write(ctx); err != nil {
			return err
		}
	}
	return nil
}

// write writes until ctx ends or the target is paused.
func (w *storageWorker) write(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for {
			changed := w.presence.change()
			if w.presence.targetPaused(w.target) {
				stop()
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}()
	return w.writeGenerations(ctx)
}
