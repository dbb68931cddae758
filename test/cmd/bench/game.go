package main

import (
	"context"
	"fmt"
	"math/rand/v2"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// startGold and startFaction are a character's opening balances, which are large enough that no
// trade fails.
const (
	startGold    = 1_000_000_000
	startFaction = 1_000_000_000
)

// characterID returns the id of character i. It has the same length as a generated id.
func characterID(i int) string {
	id := []byte("00000000-0000-7000-8000-000000000000") // Sprintf would take 4 % of the callers' time
	for at := len(id) - 1; i > 0; at, i = at-1, i/10 {
		id[at] += byte(i % 10)
	}
	return string(id)
}

// playerID returns the id of character i's player, for workloads that do not create players.
func playerID(i int) string { return fmt.Sprintf("00000000-0000-7000-9000-%012d", i/perPlayer) }

func (c *client) trade(ctx context.Context, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	return c.game.Trade(ctx, in)
}

func (c *client) fund(ctx context.Context, in *rpgv1.FundCharacterRequest) (*rpgv1.Character, error) {
	return c.game.FundCharacter(ctx, in)
}

func (c *client) read(ctx context.Context, in *rpgv1.ReadCharacterRequest) (*rpgv1.Character, error) {
	return c.game.ReadCharacter(ctx, in)
}

// amounts returns random amounts for a trade.
func amounts(rnd *rand.Rand) (gold, faction int64) { return 1 + rnd.Int64N(5), 1 + rnd.Int64N(3) }

// tradeMethod is the method that runs a trade, as a transaction or as a saga.
type tradeMethod func(context.Context, *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error)

func tradeOp(g *client, characters int) operation { return tradeOpWith(g.trade, characters) }

func tradeOpWith(trade tradeMethod, characters int) operation {
	return func(ctx context.Context, _ int, rnd *rand.Rand) error {
		a, b := pair(rnd, characters)
		return tradeBetween(ctx, trade, rnd, a, b)
	}
}

func tradeBetween(ctx context.Context, trade tradeMethod, rnd *rand.Rand, a, b int) error {
	gold, faction := amounts(rnd)
	_, err := trade(ctx, &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: characterID(a), Currency: &rpgv1.Currency{Gold: gold}},
		Rhs: &rpgv1.TradeSide{CharacterId: characterID(b), Currency: &rpgv1.Currency{Faction_0: faction}},
	})
	return err
}

func fundOp(g *client, characters int) operation {
	return func(ctx context.Context, _ int, rnd *rand.Rand) error {
		_, err := g.fund(ctx, &rpgv1.FundCharacterRequest{
			Id: characterID(rnd.IntN(characters)), Currency: &rpgv1.Currency{Faction_2: 1},
		})
		return err
	}
}

func readOp(g *client, characters int) operation {
	return func(ctx context.Context, _ int, rnd *rand.Rand) error {
		c, err := g.read(ctx, &rpgv1.ReadCharacterRequest{Id: characterID(rnd.IntN(characters))})
		if err == nil && c.GetCurrency() == nil {
			err = fmt.Errorf("character %q was returned without its currency field", c.GetId())
		}
		return err
	}
}

// perPlayer is the number of characters per player, which is the game's default limit.
const perPlayer = 10

// createCharacters creates n characters and their players.
func createCharacters(ctx context.Context, c *client, n int) error {
	players := make([]string, (n+perPlayer-1)/perPlayer)
	err := all(ctx, len(players), 64, func(ctx context.Context, i int) error {
		p, err := c.game.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Username: fmt.Sprintf("bench%d", i)}})
		players[i] = p.GetId()
		return err
	})
	if err != nil {
		return fmt.Errorf("create player: %w", err)
	}
	return all(ctx, n, 64, func(ctx context.Context, i int) error {
		_, err := c.game.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{Character: newCharacter(i, players[i%len(players)])})
		return err
	})
}

func newCharacter(i int, player string) *rpgv1.Character {
	return &rpgv1.Character{
		Id: characterID(i), PlayerId: player, Fullname: fmt.Sprintf("Character %d", i), Active: true,
		Currency: &rpgv1.Currency{Gold: startGold, Faction_0: startFaction},
	}
}

// checkSums reads every character and checks that the total amounts of gold and faction_0 are
// unchanged; if they are not, the run is invalid. The fund workload does not affect the check,
// because it changes only faction_2.
func checkSums(ctx context.Context, c *client, n int) error {
	got := make([]*rpgv1.Character, n)
	err := all(ctx, n, 64, func(ctx context.Context, i int) (err error) {
		got[i], err = c.read(ctx, &rpgv1.ReadCharacterRequest{Id: characterID(i)})
		return err
	})
	if err != nil {
		return fmt.Errorf("read the characters to check their total money: %w", err)
	}
	var gold, faction int64
	for _, one := range got {
		gold += one.GetCurrency().GetGold()
		faction += one.GetCurrency().GetFaction_0()
	}
	if gold != int64(n)*startGold || faction != int64(n)*startFaction {
		return fmt.Errorf("money was not conserved: the totals are off by %+d gold and %+d faction_0",
			gold-int64(n)*startGold, faction-int64(n)*startFaction)
	}
	return nil
}
