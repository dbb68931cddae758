package cluster

import (
	"context"
	"log/slog"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// A takeover waits for the node's watch of the platform topic, which must therefore outlive the processor.
func TestStopDuringTakeoverFinishesIt(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	nodetest.Publish(t, w.Kafka, w.Config)
	limited, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	ctx, stop := context.WithCancel(limited)
	defer stop()
	var log strings.Builder
	cfg := node.Config{
		Roles: node.Roles{Processor: true}, Application: w.Application(nil), Platform: w.Config,
		Logger: slog.New(slog.NewTextHandler(&log, nil)),
		Now: func() time.Time {
			// The worker reads the clock between its claims and that wait. A failpoint would also stop other tests' nodes.
			if strings.Contains(string(debug.Stack()), ".claimEpochs(") {
				stop()
				time.Sleep(time.Second)
			}
			return time.Now()
		},
	}
	n, err := node.New(cfg.WithTestTimeouts())
	if err == nil {
		err = n.Run(ctx)
	}
	if err != nil || limited.Err() != nil || strings.Contains(log.String(), "has not read the platform topic") {
		t.Errorf("Run: %v; time limit: %v\n%s", err, limited.Err(), &log)
	}
}
