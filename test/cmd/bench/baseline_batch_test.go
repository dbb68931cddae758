package main

import (
	"context"
	"math/rand/v2"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
)

// A baseline that skipped a check would be an unfair opponent.
func TestGroupCommitKeepsTheGuaranteesOfSingleTransactions(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, cfg := t.Context(), nodeConfig{DSN: platformtest.Database(t), Connections: 4, Committers: 2}
	check(execute(ctx, cfg.DSN, serviceSchema))
	pool, err := openService(ctx, cfg)
	check(err)
	defer pool.Close()
	for i := range 3 {
		_, err := pool.Exec(ctx, "INSERT INTO bench_character VALUES ($1, 'p', 'n', true, 1000, 1000, 0, 0)", characterID(i))
		check(err)
	}
	g := startGroupCommit(ctx, &pgxService{pool: pool}, cfg.Committers)
	defer g.stop()
	send := func(key string, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
		return g.Trade(metadata.NewIncomingContext(ctx, metadata.Pairs(edge.IdempotencyKey, key)), in)
	}

	const n = 60
	var keys [n]string
	var requests [n]*rpgv1.TradeRequest
	var responses [n]*rpgv1.TradeResponse
	rnd, expected := rand.New(rand.NewPCG(1, 0)), books{}
	for i := range n {
		a, b := pair(rnd, 3)
		keys[i], requests[i] = uuid.NewString(), tradeRequest(a, b, rnd)
		expected.add(requests[i])
	}
	check(all(ctx, n, n, func(_ context.Context, i int) (err error) {
		responses[i], err = send(keys[i], requests[i])
		return err
	}))
	check(g.failure)

	if again, err := send(keys[7], requests[7]); err != nil || !proto.Equal(again, responses[7]) {
		t.Errorf("a retry returned %v, %v; want %v", again, err, responses[7])
	}
	requests[7].Lhs.Currency.Gold++
	if _, err := send(keys[7], requests[7]); err == nil {
		t.Error("a key was accepted for another request")
	}
	requests[7].Lhs.Currency.Gold = 5000
	if _, err := send(uuid.NewString(), requests[7]); err == nil {
		t.Error("an overdraft was accepted")
	}
	for id, want := range expected {
		var got funds
		const query = "SELECT gold - 1000, faction_0 - 1000 FROM bench_character WHERE id = $1"
		check(pool.QueryRow(ctx, query, id).Scan(&got.gold, &got.faction))
		if got != want.funds {
			t.Errorf("%s has changed by %v, want %v", id, got, want.funds)
		}
	}
	if g.stop() == nil {
		t.Error("the benchmark would not learn that batches were rolled back")
	}
}

// The net change of a batch can be affordable although its first trade is not.
func TestReplayRefusesAnOverdraftThatALaterTradeCovers(t *testing.T) {
	rows := map[string]*batchRow{"a": {}, "b": {funds: funds{gold: 5}}}
	batch := []*queuedTrade{{keyedTrade: keyedTrade{lhs: "a", rhs: "b", gold: 5}}, {keyedTrade: keyedTrade{lhs: "b", rhs: "a", gold: 5}}}
	if _, err := replay(batch, rows); err == nil {
		t.Error("the batch was accepted")
	}
}
