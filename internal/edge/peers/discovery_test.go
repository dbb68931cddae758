package peers

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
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

// gossip runs a node without a platform until the test ends.
func gossip(t *testing.T, cfg Config, local Local) *Peers {
	t.Helper()
	p := New(cfg, slog.New(slog.DiscardHandler))
	if err := p.Open(Identity{Platform: t.Name(), Roles: []string{"edge"}}); err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() { p.Gossip(t.Context(), local) })
	t.Cleanup(func() { running.Wait(); p.Leave() })
	return p
}

func TestServersRejoinAfterTheirSeedHasLeft(t *testing.T) {
	t.Parallel()
	common, other := [][]byte{[]byte("0123456789abcdef")}, [][]byte{[]byte("fedcba9876543210")}
	seed := gossip(t, Config{Keys: common}, Standalone(nil))
	cfg := Config{Keys: common, Join: []string{seed.Addr()}}
	a, b := gossip(t, cfg, Standalone(nil)), gossip(t, cfg, Standalone(nil))
	await := func(what string, nodes int) {
		t.Helper()
		testkit.Until(t, what, func() bool { return len(a.Nodes()) == nodes && len(b.Nodes()) == nodes })
	}
	await("all have joined", 3)
	seed.Leave()
	await("the seed has left", 2)

	if err := b.cluster.SetKeys(other); err != nil { // this cuts the link
		t.Fatal(err)
	}
	await("each takes the other for dead", 1)
	time.Sleep(2 * time.Second) // until they have stopped telling each other so, which would make them object
	if err := b.cluster.SetKeys(common); err != nil {
		t.Fatal(err)
	}
	await("they have rejoined", 2)
	if failed := a.cluster.Failed(); slices.Contains(failed, b.Addr()) {
		t.Errorf("a member that has returned is still among %v", failed)
	}
}

func TestPeersLearnWhoHasLostTheBrokers(t *testing.T) {
	t.Parallel()
	var lost atomic.Bool
	local := Standalone(nil)
	local.LostBrokers = lost.Load
	witness := gossip(t, Config{}, Standalone(nil))
	p := gossip(t, Config{Join: []string{witness.Addr()}}, local)
	lost.Store(true)
	testkit.Until(t, "the loss is known", func() bool { return slices.Equal(witness.CutOff(), []string{p.cluster.Self().ID}) })
	lost.Store(false)
	testkit.Until(t, "its end is known", func() bool { return len(witness.CutOff()) == 0 && len(witness.Nodes()) == 2 })
}
