package edge_test

import (
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// tavern runs the game without a broker or database. Brock has 10 gold and a sword, and Thora has 5
// gold.
func tavern(t *testing.T) *concerntest.Runner {
	t.Helper()
	r := concerntest.NewRunner(t, concerntest.Config{Functions: edge.Functions(), Concerns: []platform.Concern{
		rpgv1.NewPlayer(logic.Player{}), rpgv1.NewCharacter(logic.Character{}),
	}})
	r.Put(
		&rpgv1.Player{Id: "anna", Username: "anna01"},
		&rpgv1.Character{Id: "brock", PlayerId: "anna", Fullname: "Brock", Currency: &rpgv1.Currency{Gold: 10},
			Items: []*rpgv1.Item{{Id: "sword", Description: "a long one"}}},
		&rpgv1.Character{Id: "thora", PlayerId: "anna", Fullname: "Thora", Currency: &rpgv1.Currency{Gold: 5}},
	)
	return r
}

func goldOf(r *concerntest.Runner, id string) int64 {
	return r.Instance(rpgv1.CharacterConcern, id).(*rpgv1.Character).GetCurrency().GetGold()
}

// Trades behave the same over every transport.
func TestTrade(t *testing.T) {
	for _, mode := range []string{"isolated", "saga"} {
		r := tavern(t)
		give, item := int64(2), []*rpgv1.Item{{Id: "sword"}}
		serve(t, r).Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
			game, had := rpgv1.NewRpgServiceClient(conn), goldOf(r, "thora")
			trade := game.Trade
			if mode == "saga" {
				trade = game.TradeSaga
			}
			got, err := trade(t.Context(), &rpgv1.TradeRequest{
				Lhs: &rpgv1.TradeSide{CharacterId: "brock", Currency: &rpgv1.Currency{Gold: give}, Items: item},
				Rhs: &rpgv1.TradeSide{CharacterId: "thora", Currency: &rpgv1.Currency{Gold: 1}},
			})
			if err != nil {
				t.Fatal(err)
			}
			item = nil // it has the sword
			if rhs := got.GetRhs(); rhs.GetCurrency().GetGold() != had+give-1 || len(rhs.GetItems()) != 1 ||
				rhs.GetItems()[0].GetDescription() != "a long one" {
				t.Errorf("%v: thora has %v", mode, rhs)
			}
			// If one side cannot pay, the other side loses nothing.
			before := concerntest.Text(r.Instance(rpgv1.CharacterConcern, "brock"))
			_, err = trade(t.Context(), &rpgv1.TradeRequest{
				Lhs: &rpgv1.TradeSide{CharacterId: "brock", Currency: &rpgv1.Currency{Gold: 1}},
				Rhs: &rpgv1.TradeSide{CharacterId: "thora", Currency: &rpgv1.Currency{Gold: 99}},
			})
			if status.Code(err) != codes.FailedPrecondition {
				t.Errorf("%v: a trade with insufficient funds: %v", mode, err)
			}
			if after := concerntest.Text(r.Instance(rpgv1.CharacterConcern, "brock")); after != before {
				t.Errorf("%v: brock was\n%sand is\n%s", mode, before, after)
			}
		})
		if got, err := txn.Do(t.Context(), r,
			rpgv1.RpgServiceReadPlayer(&rpgv1.ReadPlayerRequest{Id: "anna"})); len(got.GetCharacters()) != 2 {
			t.Errorf("anna is %v, %v", got, err)
		}
	}
}

// Each step of a saga is visible immediately, so an unpaid amount must never reach the other side,
// which could spend it.
func TestSagaTradeDebitsBeforeCrediting(t *testing.T) {
	side := func(id string, gold int64) *rpgv1.TradeSide {
		return &rpgv1.TradeSide{CharacterId: id, Currency: &rpgv1.Currency{Gold: gold}}
	}
	for name, in := range map[string]*rpgv1.TradeRequest{
		"first by key, on the left":  {Lhs: side("brock", 99), Rhs: side("thora", 1)},
		"first by key, on the right": {Lhs: side("thora", 1), Rhs: side("brock", 99)},
		"last by key, on the left":   {Lhs: side("thora", 99), Rhs: side("brock", 1)},
		"last by key, on the right":  {Lhs: side("brock", 1), Rhs: side("thora", 99)},
	} {
		t.Run(name, func(t *testing.T) {
			r := tavern(t)
			conn := serve(t, r).GRPC()
			r.Changes()
			if _, err := rpgv1.NewRpgServiceClient(conn).TradeSaga(t.Context(), in); status.Code(err) != codes.FailedPrecondition {
				t.Fatal(err)
			}
			had := map[string]int64{"brock": 10, "thora": 5}
			for _, c := range r.Changes() {
				if gold := c.After.(*rpgv1.Character).GetCurrency().GetGold(); gold > had[c.Key] {
					t.Errorf("%s had %d gold for a while, of which %d were never paid", c.Key, gold, gold-had[c.Key])
				}
			}
		})
	}
}

// If the response is lost, the client retries and the trade takes effect only once.
func TestTradeRetryAfterLostResponseAppliesOnce(t *testing.T) {
	r := tavern(t)
	e := serve(t, r)
	e.Inject(edgetest.Times(2, edgetest.LoseResponse()))
	game := rpgv1.NewRpgServiceClient(edgetest.Client(t, client.Config{Backoff: time.Millisecond}, e.Clients))
	_, err := game.Trade(t.Context(), &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: "brock", Currency: &rpgv1.Currency{Gold: 4}}, Rhs: &rpgv1.TradeSide{CharacterId: "thora"},
	})
	if err != nil || goldOf(r, "brock") != 6 || goldOf(r, "thora") != 9 {
		t.Errorf("%v; brock has %d, thora %d", err, goldOf(r, "brock"), goldOf(r, "thora"))
	}
}
