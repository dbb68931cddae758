package edge

import (
	"context"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// Two clients trade while one edge stops. Each trade takes effect once, each client reads its own
// writes, and the remaining edge reports the outcome of a trade that the stopped edge accepted.
func TestClientsFailOverWhenEdgeStops(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	defer stop()
	lost, stopLost := w.Start(t, node.Roles{Edge: true})
	rpgtest.CreateCharacters(t, rpgtest.Client(t, n), 1000, "c1", "c2")
	const trades = 20
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var traders sync.WaitGroup
	var once sync.Once
	for name, cfg := range map[string]edgeclient.Config{
		"first":  {Addrs: []string{lost.GRPCAddr(), n.GRPCAddr()}},
		"second": {Addrs: []string{lost.GRPCAddr(), n.GRPCAddr()}},
	} {
		cfg.Attempts = 50
		c, err := edgeclient.New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		traders.Go(func() {
			for i := range trades {
				var header metadata.MD
				if _, err := rpgv1.NewRpgServiceClient(c).Trade(ctx, rpgtest.Payment(1), grpc.Header(&header)); err != nil {
					t.Errorf("%s: trade %d: %v", name, i, err)
					return
				}
				if i == trades/2 {
					once.Do(stopLost)
				}
				answers, err := c.Read(ctx, "character", "c1")
				got := &rpgv1.Character{}
				if err == nil {
					err = answers[0].GetInstance().UnmarshalTo(got)
				}
				if err != nil || got.GetCurrency().GetGold() > int64(1000-i-1) {
					t.Errorf("%s: after trade %d c1 has %v, %v", name, i, got.GetCurrency(), err)
				}
				if i == 0 || i == trades-1 {
					last, err := c.Outcome(ctx, header.Get("rkcy-txn-id")[0])
					if err != nil || last.GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
						t.Errorf("%s: outcome of trade %d: %v %v", name, i, last, err)
					}
				}
			}
		})
	}
	traders.Wait()
	c := rpgtest.Client(t, n)
	if a, b := rpgtest.Gold(t, c, "c1"), rpgtest.Gold(t, c, "c2"); a != 1000-2*trades || b != 1000+2*trades {
		t.Errorf("c1 has %d and c2 %d after %d trades", a, b, 2*trades)
	}
}
