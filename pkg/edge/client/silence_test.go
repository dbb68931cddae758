package client_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

// onEachPath runs a test with calls on the call stream, and with plain calls.
func onEachPath(t *testing.T, test func(t *testing.T, connect func(client.Config) *client.Client)) {
	for name, plain := range map[string]bool{"stream": false, "plain": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, func(cfg client.Config) *client.Client {
				cfg.DisableStream = plain
				c, err := client.New(cfg)
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(c.Close)
				if !plain {
					c.AwaitStream(t)
				}
				return c
			})
		})
	}
}

// An edge freezes while it has a request. The deadline is shorter than the 15 s that gRPC's keepalive would need.
func TestRequestLeavesFrozenEdgeWithSameKey(t *testing.T) {
	t.Parallel()
	onEachPath(t, func(t *testing.T, connect func(client.Config) *client.Client) {
		var mu sync.Mutex
		var keys []string
		var one, two *mute
		e := serveEcho(t, edge.Config{}, func(ctx context.Context, _ *rpgv1.Player) error {
			mu.Lock()
			defer mu.Unlock()
			keys = append(keys, metadata.ValueFromIncomingContext(ctx, "idempotency-key")...)
			switch {
			case len(keys) > 1:
			case one.used.Load() > two.used.Load():
				close(one.silent)
			default:
				close(two.silent)
			}
			return nil
		})
		mu.Lock()
		one, two = newMute(t, e.GRPCAddr()), newMute(t, e.GRPCAddr())
		mu.Unlock()
		c := connect(client.Config{Addrs: []string{one.addr, two.addr}, Timeout: 12 * time.Second})
		start := time.Now()
		if _, err := create(t.Context(), c, "p"); err != nil {
			t.Fatal(err)
		}
		t.Logf("answered after %v", time.Since(start))
		mu.Lock()
		defer mu.Unlock()
		if len(keys) != 2 || len(slices.Compact(keys)) != 1 {
			t.Errorf("the edges got the keys %q, want the same one twice", keys)
		}
	})
}

func TestSlowRequestStaysAtEdgeThatAnswersPings(t *testing.T) {
	t.Parallel()
	onEachPath(t, func(t *testing.T, connect func(client.Config) *client.Client) {
		const maxSilence = 3 * time.Second
		e := serveEcho(t, edge.Config{}, func(context.Context, *rpgv1.Player) error {
			time.Sleep(2 * maxSilence)
			return nil
		})
		c := connect(client.Config{Addrs: []string{e.GRPCAddr()}, MaxSilence: maxSilence, Attempts: 1})
		if _, err := create(t.Context(), c, "p"); err != nil {
			t.Error(err)
		}
	})
}
