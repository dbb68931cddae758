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
)

// fakeEdge is ready once it is closed.
type fakeEdge chan struct{}

func (e fakeEdge) Ready() <-chan struct{} { return e }
func (fakeEdge) HTTPAddr() string         { return "127.0.0.1:1" }
func (fakeEdge) GRPCAddr() string         { return "127.0.0.1:2" }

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
	server := make(fakeEdge)
	p := New(Config{Join: join}, slog.New(slog.DiscardHandler))
	p.cluster = c
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var parts sync.WaitGroup
	parts.Go(func() { p.Gossip(ctx, Standalone(server)) })
	<-first
	close(server)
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
