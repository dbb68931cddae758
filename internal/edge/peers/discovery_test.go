package peers

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/edgeserver"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Attempts to join unresponsive nodes must block neither advertisements nor shutdown.
func TestGossipIsNotBlockedByDeadNodes(t *testing.T) {
	t.Parallel()
	const dead = 5
	var tried atomic.Int32
	var holding sync.WaitGroup
	defer holding.Wait()
	first, join := make(chan struct{}), []string{}
	for range dead {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		join = append(join, l.Addr().String())
		holding.Go(func() {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer func() { _ = conn.Close() }()
			if tried.Add(1) == 1 {
				close(first)
			}
			_, _ = l.Accept() // blocks until the test ends
		})
		defer func() { _ = l.Close() }()
	}
	c, err := cluster.Open(cluster.Config{Label: "test", Role: "edge"})
	if err != nil {
		t.Fatal(err)
	}
	server, err := edgeserver.New(edge.Config{})
	if err != nil {
		t.Fatal(err)
	}
	p := New(Config{Join: join}, slog.New(slog.DiscardHandler))
	p.cluster = c
	local := Local{
		Members: func() []*rkcyv1.Member { return nil },
		Owned:   func() map[string][]int32 { return nil },
		Edge:    server, Callers: func(int) []*adminv1.CallerUse { return nil },
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var parts sync.WaitGroup
	parts.Go(func() { p.Gossip(ctx, local) })
	<-first
	parts.Go(func() { _ = server.Run(ctx) })
	for c.Self().HTTP == "" {
		time.Sleep(time.Millisecond)
	}
	cancel()
	parts.Wait()
	if n := tried.Load(); n == dead {
		t.Errorf("Gossip was blocked until it had tried all %d dead nodes", n)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
}
