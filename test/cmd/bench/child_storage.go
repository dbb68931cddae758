package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type storageConfig struct {
	Node nodeConfig `json:"node"`
	// Changes is the number of changes in the storage topic.
	Changes uint64 `json:"changes"`
}

type storageReady struct {
	// Took is the time from the start of the first batch to the end of the last.
	Took    time.Duration `json:"took_ns"`
	Batches uint64        `json:"batches"`
}

// runStorage runs one storage worker in a child process until it has applied its whole topic, and
// then reports the duration.
func runStorage(ctx context.Context, cfg storageConfig) error {
	heap.Tune(0)
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	p := cfg.Node.platform()
	stream := node.Stream(p, "bench", logger)
	version, err := registry.Current(ctx, stream, p.Names())
	if err != nil {
		return err
	}
	target, err := pg.Open(pg.Config{DSN: cfg.Node.DSN, Mappings: application().Mappings(), Logger: logger})
	if err != nil {
		return err
	}
	defer target.Close()
	timed := &timedTarget{Target: target}
	w, err := writer.New(writer.Config{
		Stream: stream, Published: func() *rkcyv1.PlatformConfig { return version.GetConfig() }, Target: timed,
		TargetName: targetName, Logger: logger,
	})
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- w.Run(ctx) }()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for w.Status(concernName).Changes < cfg.Changes {
		select {
		case <-tick.C:
		case err := <-done:
			return errors.Join(err, errors.New("the storage worker exited before it had applied all changes"))
		}
	}
	err = serveChild(os.Stdin, os.Stdout,
		storageReady{Took: timed.last.Sub(timed.first), Batches: w.Status(concernName).Batches}, childHooks{})
	stop()
	return errors.Join(err, <-done)
}

// timedTarget wraps a storage target, and records when the first batch arrives and when the last
// batch has been written. The interval thus excludes the time to join the consumer group and fetch
// the first batch. Do not read the two times until all changes have been applied.
type timedTarget struct {
	storageapi.Target
	first, last time.Time
}

// Apply implements storageapi.Target.
func (t *timedTarget) Apply(ctx context.Context, u storageapi.Update) error {
	if len(u.Batches) == 0 { // the update only binds the database or moves its position
		return t.Target.Apply(ctx, u)
	}
	if t.first.IsZero() {
		t.first = time.Now()
	}
	err := t.Target.Apply(ctx, u)
	t.last = time.Now()
	return err
}
