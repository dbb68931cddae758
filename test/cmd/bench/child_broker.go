package main

import (
	"context"
	"os"

	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

type brokerConfig struct {
	DataDir string `json:"data_dir"`
}

type brokerReady struct {
	Bootstrap string `json:"bootstrap"`
}

// runBroker runs an embedded broker in a child process, so that its allocations are not attributed
// to the node.
func runBroker(ctx context.Context, cfg brokerConfig) error {
	b, err := devbroker.StartEmbedded(ctx, devbroker.EmbeddedConfig{DataDir: cfg.DataDir})
	if err != nil {
		return err
	}
	defer b.Close()
	return serveChild(os.Stdin, os.Stdout, brokerReady{Bootstrap: b.Bootstrap()}, nil)
}
