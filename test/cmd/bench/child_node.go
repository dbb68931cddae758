package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/otelexport"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// nodeReady is the message that a node prints once it is serving.
type nodeReady struct {
	GRPC string `json:"grpc"`
	HTTP string `json:"http"`
	// Settled is the time from the last partition assignment until the node serves all partitions.
	// SinceFirst ends at the same moment, but starts at the first assignment. The two differ
	// because a node's workers join the group one at a time, and each causes a rebalance.
	Settled    time.Duration `json:"settled_ns"`
	SinceFirst time.Duration `json:"since_first_ns"`
	// Restores lists the restore time of each partition, from the node's log.
	Restores []restored `json:"restores"`
}

type restored struct {
	Topic     string        `json:"topic"`
	Partition int64         `json:"partition"`
	Instances int64         `json:"instances"`
	Took      time.Duration `json:"took_ns"`
}

// runNode runs a node with the configured roles in a child process.
func runNode(ctx context.Context, cfg nodeConfig) error {
	heap.Tune(choose(cfg.Roles.Processor, cfg.CacheBytes, 0))
	watch := &restoreWatch{Handler: slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})}
	tokens, err := cfg.tokens()
	if err != nil {
		return err
	}
	about := node.Config{
		Application: cfg.application(), Platform: cfg.platform(), Roles: cfg.Roles,
		DevTokens: tokens, Logger: slog.New(watch),
	}
	about.Cluster.Tunnel.Listen = cfg.Tunnel
	var database postgres.Reader
	about.Application.Services = append(about.Application.Services, node.Service{
		Register: func(_ grpc.ServiceRegistrar, r txn.Runner) { database = postgres.ReaderOf(r) },
	})
	if cfg.Telemetry != nil {
		t, err := otelexport.Start(ctx, *cfg.Telemetry)
		if err != nil {
			return err
		}
		defer func() { _ = t.Close(ctx) }()
		about.TracerProvider, about.MeterProvider = t.Tracer, t.Meter
	}
	n, err := node.New(about)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	select {
	case err := <-done:
		return errors.Join(err, errors.New("the node exited before it was ready"))
	case <-n.Ready():
	}
	err = serveChild(os.Stdin, os.Stdout, watch.ready(n), childHooks{
		usage:    func(u *usage) { u.Processor, _ = n.ProcessorStatus() },
		snapshot: func(sql string) error { return checkSnapshot(ctx, database, sql) },
	})
	stop()
	return errors.Join(err, <-done)
}

// restoreWatch is a log handler that forwards warnings and records restore times.
type restoreWatch struct {
	slog.Handler
	mu          sync.Mutex
	first, last time.Time
	restores    []restored
}

// Enabled implements slog.Handler.
func (w *restoreWatch) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }

// WithAttrs implements slog.Handler. It ignores its argument, because the node never attaches
// attributes to its loggers.
func (w *restoreWatch) WithAttrs([]slog.Attr) slog.Handler { return w }

// WithGroup implements slog.Handler.
func (w *restoreWatch) WithGroup(string) slog.Handler { return w }

// Handle implements slog.Handler.
func (w *restoreWatch) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelWarn {
		return w.Handler.Handle(ctx, r)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch r.Message {
	case "partitions assigned":
		w.last = time.Now()
		if w.first.IsZero() {
			w.first = w.last
		}
	case "partition restored":
		var one restored
		r.Attrs(func(a slog.Attr) bool {
			switch a.Key {
			case "topic":
				one.Topic = a.Value.String()
			case "partition":
				one.Partition = a.Value.Int64()
			case "instances":
				one.Instances = a.Value.Int64()
			case "took":
				one.Took = a.Value.Duration()
			}
			return true
		})
		w.restores = append(w.restores, one)
	}
	return nil
}

func (w *restoreWatch) ready(n *node.Node) nodeReady {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := nodeReady{GRPC: n.GRPCAddr(), HTTP: n.HTTPAddr(), Restores: slices.Clone(w.restores)}
	if !w.first.IsZero() {
		r.Settled, r.SinceFirst = time.Since(w.last), time.Since(w.first)
	}
	return r
}
