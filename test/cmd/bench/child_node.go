package main

import (
	"context"
	"errors"
	"log/slog"
	"os"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// nodeReady is the message that a node prints once it is serving.
type nodeReady struct {
	GRPC string `json:"grpc"`
	HTTP string `json:"http"`
}

// runNode runs a node with all roles in a child process.
func runNode(ctx context.Context, cfg nodeConfig) error {
	heap.Tune(cfg.CacheBytes)
	tokens, err := cfg.tokens()
	if err != nil {
		return err
	}
	n, err := node.New(node.Config{
		Application: cfg.application(), Platform: cfg.platform(), Roles: node.AllRoles(), DevTokens: tokens, Zone: cfg.Zone,
		Logger: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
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
	ready := nodeReady{GRPC: n.GRPCAddr(), HTTP: n.HTTPAddr()}
	err = serveChild(os.Stdin, os.Stdout, ready, func(u *usage) { u.Processor, _ = n.ProcessorStatus() })
	stop()
	return errors.Join(err, <-done)
}
