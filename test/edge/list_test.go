package edge

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/node"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// After a trade, a list request at any edge returns both characters with their updated gold.
func TestListSeesOwnWritesAtEveryEdge(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	defer stop()
	other, _ := nodetest.StartNode(t, node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: node.Roles{Edge: true}, Cluster: peers.Config{Off: true},
	})
	c := rpgtest.Client(t, n)
	rpgtest.CreateCharacters(t, c, 100, "c1", "c2", "c3")
	list := func(at *node.Node, in *edgev1.ListRequest) string {
		t.Helper()
		in.Concern = "character"
		out, err := rpgtest.ReadClient(t, at).List(t.Context(), in)
		if err != nil {
			t.Fatal(err)
		}
		var found []string
		for _, i := range out.GetInstances() {
			c := &rpgv1.Character{}
			if err := i.GetInstance().UnmarshalTo(c); err != nil || i.GetVersion() == 0 || i.GetKey() != c.GetId() {
				t.Fatal(i, err)
			}
			found = append(found, fmt.Sprint(c.GetId(), "=", c.GetCurrency().GetGold()))
		}
		return strings.Join(found, " ")
	}
	gold := 100
	if got := list(n, &edgev1.ListRequest{Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE}); !strings.HasPrefix(got, "c1=") {
		t.Fatal(got)
	} else if _, err := fmt.Sscanf(got, "c1=%d", &gold); err != nil {
		t.Fatal(err)
	}
	for i := 1; i <= 10; i++ {
		var header metadata.MD
		if _, err := c.Trade(t.Context(), &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: 1}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
		}, grpc.Header(&header)); err != nil {
			t.Fatal(err)
		}
		want := fmt.Sprintf("c1=%d c3=%d c2=%d", gold-i, gold, gold+i)
		var wg sync.WaitGroup
		for _, at := range []*node.Node{n, other, other} {
			wg.Go(func() {
				if got := list(at, &edgev1.ListRequest{OrderBy: "currency.gold", After: header.Get("rkcy-txn-id")}); got != want {
					t.Errorf("trade %d: %s, want %s", i, got, want)
				}
			})
		}
		wg.Wait()
	}
	for want, in := range map[string]*edgev1.ListRequest{
		"unknown Concern":        {Concern: "charakter"},
		"unknown consistency":    {Concern: "character", Consistency: 9},
		"after requires":         {Concern: "character", Consistency: edgev1.Consistency_CONSISTENCY_EVENTUAL, After: []string{"x"}},
		`"after": `:              {Concern: "character", After: []string{"x"}},
		"filter: Character has ": {Concern: "character", Filter: "x = 1"},
	} {
		if _, err := rpgtest.ReadClient(t, n).List(t.Context(), in); !strings.Contains(fmt.Sprint(err), want) ||
			status.Code(err) != codes.InvalidArgument && status.Code(err) != codes.Unimplemented {
			t.Errorf("%v: %v", in, err)
		}
	}
}
