package cli_test

import (
	"context"
	"fmt"
	"syscall"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func (g *game) conn() *grpc.ClientConn {
	g.t.Helper()
	conn, err := grpc.NewClient(g.at.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// submit starts n transfers of one gold from c1 to c2, without waiting for them.
func (g *game) submit(n int) (ids []string) {
	g.t.Helper()
	c := g.client()
	for range n {
		ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(g.t.Context(), "prefer", "respond-async"), patience)
		var header metadata.MD
		_, err := c.Trade(ctx, &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: 1}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
		}, grpc.Header(&header))
		cancel()
		if err != nil || len(header.Get("rkcy-txn-id")) != 1 {
			g.t.Fatalf("%v, %v", header, err)
		}
		ids = append(ids, header.Get("rkcy-txn-id")[0])
	}
	return ids
}

// tells checks that the edge knows the outcome of every transaction in ids.
func (g *game) tells(ids []string) {
	g.t.Helper()
	c := adminv1.NewTransactionServiceClient(g.conn())
	for _, id := range ids {
		ctx, cancel := context.WithTimeout(g.t.Context(), patience)
		out, err := c.WaitTransaction(ctx, &adminv1.WaitTransactionRequest{Id: id})
		cancel()
		if err != nil || out.GetState() != adminv1.TransactionStatus_STATE_COMMITTED ||
			!out.GetResponse().MessageIs(&rpgv1.TradeResponse{}) {
			g.t.Fatalf("%s: %v, %v", id, out, err)
		}
	}
}

// has checks that reading c1 through the edge returns the expected amount of gold.
func (g *game) has(want int64) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), patience)
	defer cancel()
	out, err := edgev1.NewReadServiceClient(g.conn()).Read(ctx, &edgev1.ReadRequest{
		Concern: "character", Keys: []string{"c1"},
	})
	c := &rpgv1.Character{}
	if err == nil && out.GetResults()[0].GetError() != nil {
		err = fmt.Errorf("%v", out.GetResults()[0].GetError())
	}
	if err == nil {
		err = out.GetResults()[0].GetInstance().UnmarshalTo(c)
	}
	if err != nil || c.GetCurrency().GetGold() != want {
		g.t.Fatalf("c1 has %d, %v; want %d", c.GetCurrency().GetGold(), err, want)
	}
}

// Any live edge reports the outcomes and the effects of transactions, even after another edge is
// killed or frozen, gossip is off, or a partition's owner is frozen.
func TestOutcomesSurviveEdgeFailures(t *testing.T) {
	if testing.Short() {
		t.Skip("kills and freezes five processes in turn")
	}
	t.Parallel()
	s := newServers(t).with(t, allActive)
	all := start(t, "run", "-f", s.file, "--update", "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0").awaitReady()
	edge := func(args ...string) *game {
		return start(t, append([]string{
			"run", "--role", "edge", "-f", s.file, "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0",
		}, args...)...).awaitReady()
	}
	one, two := edge(), edge()
	if err := one.create("anna"); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"c1", "c2"} {
		if _, err := audit.Call(t.Context(), one.client().CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: id, PlayerId: "anna", Fullname: id, Currency: &rpgv1.Currency{Gold: 1000},
		}}); err != nil {
			t.Fatal(err)
		}
	}
	gold, every := int64(1000), []string(nil)
	submit := func(g *game) []string {
		ids := g.submit(10)
		gold -= 10
		every = append(every, ids...)
		return ids
	}

	// Kill an edge with transactions in flight. Both the other edge and the restarted one must
	// report their outcomes.
	ids := submit(one)
	_ = one.cmd.Process.Kill()
	two.tells(ids)
	two.has(gold)
	one.exit()
	one = edge()
	one.tells(ids)

	// Freeze an edge, so that its tunnel accepts connections but never responds.
	ids = submit(one)
	one.signal(syscall.SIGSTOP)
	two.tells(ids)
	two.has(gold)
	one.signal(syscall.SIGCONT)
	one.tells(ids)

	// An edge without gossip also reports every outcome.
	alone := edge("--no-gossip")
	alone.tells(every)
	alone.has(gold)

	// Freeze an owner. Another processor takes over, and the edge finds it.
	start(t, "run", "--role", "process", "-f", s.file).awaitReady()
	all.signal(syscall.SIGSTOP)
	ids = submit(one)
	two.tells(ids)
	two.has(gold)
	one.has(gold)
	two.tells(every)
	all.signal(syscall.SIGCONT)
	two.has(gold)
}

func (g *game) signal(s syscall.Signal) {
	if err := g.cmd.Process.Signal(s); err != nil {
		g.t.Error(err)
	}
	if s == syscall.SIGSTOP {
		// Resume the process at the end of the test, so that a failure does not leave it frozen.
		g.t.Cleanup(func() { _ = g.cmd.Process.Signal(syscall.SIGCONT) })
	}
}
