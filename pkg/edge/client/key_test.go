package client_test

import (
	"context"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	tpccv1 "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

func TestKeysAreDatedByEdgeClock(t *testing.T) {
	for _, skew := range []time.Duration{0, 25 * time.Hour, -25 * time.Hour} {
		g, clock := &game{}, func() time.Time { return time.Now().Add(skew) }
		c := connect(t, serveServices(t, edge.Config{Clock: clock}, services(g)))
		for i := range 2 {
			if _, err := create(t.Context(), c, "p"); err != nil {
				t.Fatal(err)
			}
			key := g.seen()[i]
			ms, err := strconv.ParseInt(strings.Replace(key, "-", "", 1)[:12], 16, 64)
			if err != nil || key[14] != '7' || clock().Sub(time.UnixMilli(ms)).Abs() > time.Hour {
				t.Errorf("the key %s is from %v, but the edge's time is %v", key, time.UnixMilli(ms), clock())
			}
		}
	}
}

// warehouses records the idempotency keys of payments, and fails every first attempt.
type warehouses struct {
	tpccv1.UnimplementedTpccServer

	game *game
}

func (w warehouses) Payment(ctx context.Context, _ *tpccv1.PaymentRequest) (*tpccv1.PaymentResponse, error) {
	return &tpccv1.PaymentResponse{}, w.game.came(ctx)
}

func TestGeneratedKeyBeginsWithTheRequestsPartitionKey(t *testing.T) {
	g := &game{before: func(n int) error {
		if n%2 == 1 {
			return status.Error(codes.Unavailable, "try again")
		}
		return nil
	}}
	register := func(r grpc.ServiceRegistrar) { tpccv1.RegisterTpccServer(r, warehouses{game: g}) }
	c := tpccv1.NewTpccClient(connect(t, serveServices(t, edge.Config{}, register)))
	for want, ctx := range map[string]context.Context{
		`^\{7\}[0-9a-f-]{36}#random$`:  t.Context(),
		`^\{eu\}[0-9a-f-]{36}#random$`: client.WithPartitionKey(t.Context(), "eu"),
		`^mine$`:                       client.WithIdempotencyKey(t.Context(), "mine"),
	} {
		before := len(g.seen())
		if _, err := c.Payment(ctx, &tpccv1.PaymentRequest{Warehouse: 7}); err != nil {
			t.Fatal(err)
		}
		if keys := g.seen()[before:]; len(keys) != 2 || keys[0] != keys[1] || !regexp.MustCompile(want).MatchString(keys[0]) {
			t.Errorf("the attempts have the keys %q; want two that are equal and match %s", keys, want)
		}
	}
}
