package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }

func gold(c *rpgv1.Character) int64 { return c.GetCurrency().GetGold() }

// cast creates a player with characters c0, c1, ..., each with 100 gold.
func cast(ctx context.Context, t *testing.T, client rpgv1.RpgServiceClient, characters int) {
	t.Helper()
	_, err := client.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "anna", Username: "anna01"}})
	for i := 0; i < characters && err == nil; i++ {
		_, err = client.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: fmt.Sprint("c", i), PlayerId: "anna", Fullname: fmt.Sprint("Number ", i), Currency: &rpgv1.Currency{Gold: 100},
		}})
	}
	if err != nil {
		t.Fatal(err)
	}
}

func trade(ctx context.Context, client rpgv1.RpgServiceClient, from, to string, amount int64) error {
	_, err := client.Trade(ctx, &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: from, Currency: &rpgv1.Currency{Gold: amount}},
		Rhs: &rpgv1.TradeSide{CharacterId: to},
	})
	return err
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// The game's state is stored in its tables in a real database.
func TestGame(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{
		Application: application(), DSN: platformtest.Database(t),
		Configs: map[string][]proto.Message{rpgv1.LimitsConcern: {&rpgv1.Limits{Id: "default", MaxCharactersPerPlayer: 2}}},
	})
	client := rpgv1.NewRpgServiceClient(p.Conn())
	cast(within(t), t, client, 2)
	_, err := client.CreateCharacter(within(t),
		&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{PlayerId: "anna", Fullname: "One too many"}})
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a third character: %v", err)
	}
	if err := trade(within(t), client, "c0", "c1", 30); err != nil {
		t.Error(err)
	}
	p.Verify()
	stored := p.Stored(rpgv1.CharacterConcern)
	for id, want := range map[string]int64{"c0": 70, "c1": 130} {
		if c, ok := stored[id].(*rpgv1.Character); !ok || gold(c) != want {
			t.Errorf("the database has %v, want %d gold", c, want)
		}
	}
}

// List a player's richest characters right after a trade.
func TestList(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), DSN: platformtest.Database(t)})
	c := edgetest.Client(t, client.Config{}, p.Clients())
	game := rpgv1.NewRpgServiceClient(c)
	cast(within(t), t, game, 4)
	if err := trade(within(t), game, "c0", "c2", 30); err != nil {
		t.Fatal(err)
	}
	page, err := c.List(within(t), &edgev1.ListRequest{
		Concern: rpgv1.CharacterConcern, Filter: `player_id = "anna"`, OrderBy: "currency.gold desc", PageSize: 3,
	})
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, i := range page.GetInstances() {
		found = append(found, i.GetKey()) // i.GetInstance() is the character
	}
	if got := fmt.Sprint(found); got != "[c2 c1 c3]" || page.GetNextPageToken() == "" {
		t.Errorf("the richest are %s", got)
	}
}

// The total amount of gold stays constant during concurrent trades.
func TestSnapshotSeesConstantTotalGold(t *testing.T) {
	const characters = 4
	p := platformtest.Start(t, platformtest.Config{
		Application: application(), DSN: platformtest.Database(t), Processors: 2, ActiveProcessors: 2,
	})
	game := rpgv1.NewRpgServiceClient(p.Conn())
	cast(within(t), t, game, characters)
	ctx, stop := context.WithCancel(within(t))
	var wg sync.WaitGroup
	for w := range 3 {
		wg.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				_ = trade(ctx, game, fmt.Sprint("c", (i+w)%characters), fmt.Sprint("c", (i+1)%characters), 1)
			}
		})
	}
	database := postgres.ReaderOf(p) // a service passes the runner that it was given
	for range 20 {
		var sum int64
		err := database.Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
			return tx.QueryRow(ctx, "SELECT sum((currency->>'gold')::bigint) FROM character").Scan(&sum)
		})
		if err != nil || sum != 100*characters {
			t.Errorf("there are %d gold, not %d: %v", sum, 100*characters, err)
		}
	}
	stop()
	wg.Wait()
}

// Concurrent callers each fund the character that is poorest at that moment.
func TestQueryChoosesPoorestCharacter(t *testing.T) {
	const characters, callers = 3, 6
	p := platformtest.Start(t, platformtest.Config{Application: application(), DSN: platformtest.Database(t)})
	cast(within(t), t, rpgv1.NewRpgServiceClient(p.Conn()), characters)
	// A method of an edge has only one write, so it would leave this loop to its client.
	fund := func(ctx context.Context, runner txn.Runner) error {
		for {
			var id string
			var version uint64
			err := postgres.ReaderOf(runner).Read(ctx, storage.Acknowledged, func(tx postgres.Tx) error {
				return tx.QueryRow(ctx, `SELECT id, rkcy_version FROM character ORDER BY (currency->>'gold')::bigint, id LIMIT 1`).
					Scan(&id, &version)
			})
			if err != nil {
				return err
			}
			step := rpgv1.CharacterFund(id, &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 10}})
			_, err = txn.Do(ctx, runner, step.Require(&txn.Precondition{Versions: []uint64{version}}))
			if txn.CodeOf(err) != errcode.FailedPrecondition { // otherwise the character has changed since the query
				return err
			}
		}
	}
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			if err := fund(within(t), p); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	for id, c := range p.Committed(rpgv1.CharacterConcern) {
		if got := gold(c.(*rpgv1.Character)); got != 100+10*callers/characters {
			t.Errorf("%s has %d gold", id, got)
		}
	}
	// A retried request selects a different character, and must not report it as funded.
	for _, want := range []errcode.Code{0, errcode.FailedPrecondition} {
		ctx, err := txn.WithIdempotency(within(t), "once", []byte("fund the poorest"))
		if err != nil {
			t.Fatal(err)
		}
		if err := postgres.ReaderOf(p).Read(ctx, storage.Acknowledged, func(postgres.Tx) error { return nil }); err != nil {
			t.Fatal(err)
		}
		if err := fund(ctx, p); txn.CodeOf(err) != want {
			t.Errorf("got %v, want code %v", err, want)
		}
	}
}

// Trades continue while a processor is killed and a handler rejects some of them. No gold is lost
// or created.
func TestTradesSurviveProcessorKill(t *testing.T) {
	const characters = 4
	p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 2, ActiveProcessors: 2})
	client := rpgv1.NewRpgServiceClient(p.Conn())
	cast(within(t), t, client, characters)
	p.Inject(rpgv1.CharacterConcern, "CreditFunds", func(ctx concern.Context) error {
		if ctx.Key() == "c3" {
			return txn.Errorf(errcode.FailedPrecondition, "c3 takes nothing")
		}
		return nil
	})
	var wg sync.WaitGroup
	var mu sync.Mutex
	done := map[codes.Code]int{}
	for w := range 4 {
		wg.Go(func() {
			for i := range 15 {
				err := trade(within(t), client, fmt.Sprint("c", (i+w)%characters), fmt.Sprint("c", (i+2*w+1)%characters), 1)
				mu.Lock()
				done[status.Code(err)]++
				mu.Unlock()
			}
		})
	}
	p.Processors[0].Kill()
	wg.Wait()
	p.Verify()
	if got := platformtest.Sum(p, rpgv1.CharacterConcern, gold); got != 100*characters {
		t.Errorf("there are %d gold, not %d", got, 100*characters)
	}
	if done[codes.OK] == 0 || done[codes.FailedPrecondition] == 0 {
		t.Errorf("want both successes and failures: %v", done)
	}
}

// Clients trade through two edges while one fails. Each trade takes effect once, whichever edge
// responds.
func TestTradesApplyOnceWhenEdgeFails(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application()})
	cast(within(t), t, rpgv1.NewRpgServiceClient(p.Conn()), 2)
	one, two := p.StartEdge(), p.StartEdge()
	var wg sync.WaitGroup
	for trader := range 2 {
		game := rpgv1.NewRpgServiceClient(edgetest.Client(t, client.Config{Attempts: 100}, one.Clients, two.Clients))
		wg.Go(func() {
			for i := range 20 {
				if err := trade(within(t), game, "c0", "c1", 1); err != nil {
					t.Error(err)
				}
				if i == 5 && trader == 0 {
					one.Kill()
				}
			}
		})
	}
	wg.Wait()
	p.Verify()
	for id, want := range map[string]int64{"c0": 60, "c1": 140} {
		if c, ok := p.Committed(rpgv1.CharacterConcern)[id].(*rpgv1.Character); !ok || gold(c) != want {
			t.Errorf("%s is %v, want %d gold", id, c, want)
		}
	}
}

// A client can read its acknowledged writes while an owner is unavailable.
func TestReadYourWritesWhenOwnerIsUnavailable(t *testing.T) {
	const characters = 4
	p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 2, ActiveProcessors: 2})
	c := edgetest.Client(t, client.Config{}, p.Clients())
	game := rpgv1.NewRpgServiceClient(c)
	cast(within(t), t, game, characters)
	keys := make([]string, characters)
	for i := range keys {
		keys[i] = fmt.Sprint("c", i)
	}
	p.Processors[0].Freeze()
	for i := range characters {
		if err := trade(within(t), game, keys[i], keys[(i+1)%characters], int64(i+1)); err != nil {
			t.Fatal(err)
		}
	}
	p.Processors[0].Thaw()
	answers, err := c.Read(within(t), rpgv1.CharacterConcern, keys...)
	if err != nil || len(answers) != characters {
		t.Fatalf("%v, %v", answers, err)
	}
	for i, a := range answers {
		got := &rpgv1.Character{}
		if err := a.GetInstance().UnmarshalTo(got); err != nil || a.GetError() != nil {
			t.Fatalf("%s: %v %v", keys[i], err, a.GetError())
		}
		if want := []int64{103, 99, 99, 99}[i]; gold(got) != want {
			t.Errorf("%s has %d gold, want %d", keys[i], gold(got), want)
		}
	}
	p.Verify()
}
