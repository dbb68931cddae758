package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// A client sees its own writes through an edge that owns nothing, also after the owner has stopped.
func TestClientReadsThroughAnotherEdge(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	_, stopOwner := w.Start(t, node.AllRoles())
	defer stopOwner()
	near, stopNear := w.Start(t, node.Roles{Edge: true})
	defer stopNear()
	rpgtest.CreateCharacters(t, rpgtest.Client(t, near), 100, "c1", "c2")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	c, err := edgeclient.New(edgeclient.Config{Addrs: []string{near.GRPCAddr()}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	becomes(t, func(ctx context.Context) string {
		out, err := c.Read(ctx, "character", "c1")
		if err != nil || out[0].GetNode() == "" || out[0].GetThroughLog() {
			return fmt.Sprintf("the owner is not asked: %v, %v", out, err)
		}
		return ""
	})
	if _, err := rpgtest.Client(t, near).Trade(ctx, rpgtest.Payment(1)); err != nil {
		t.Fatal(err)
	}
	const gold = 99
	out, err := c.Read(ctx, "character", "c1", "c2", "nobody")
	if err != nil || out[0].GetNode() == "" || out[0].GetThroughLog() || out[2].GetVersion() != 0 || out[2].GetError() != nil {
		t.Fatalf("%v, %v", out, err)
	}
	if got := goldIn(t, out[0]); got != gold {
		t.Errorf("c1 has %d, want %d", got, gold)
	}
	_, stopOther := w.Start(t, node.Roles{Processor: true, Storage: true})
	defer stopOther()
	stopOwner()
	out, err = c.Read(ctx, "character", "c1")
	if err != nil || out[0].GetError() != nil || goldIn(t, out[0]) != gold {
		t.Errorf("after the owner stopped: %v, %v", out, err)
	}
}

func goldIn(t *testing.T, a *edgev1.ReadResult) int64 {
	t.Helper()
	c := &rpgv1.Character{}
	if err := a.GetInstance().UnmarshalTo(c); err != nil {
		t.Fatalf("%v: %v", a, err)
	}
	return c.GetCurrency().GetGold()
}
