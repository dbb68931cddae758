package rpgtest

import (
	"context"
	"fmt"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// NewPlayer returns a request that creates a player.
func NewPlayer(id, username string) *rpgv1.CreatePlayerRequest {
	return &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: username}}
}

// NewCharacter returns a request that creates a character without gold.
func NewCharacter(id, player string) *rpgv1.CreateCharacterRequest {
	return &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: id, PlayerId: player, Fullname: "name of " + id}}
}

// CreateCharacters creates a player, and characters with the given gold.
func CreateCharacters(t testing.TB, c rpgv1.RpgServiceClient, gold int64, ids ...string) {
	t.Helper()
	if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	for _, id := range ids {
		if _, err := c.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: id, PlayerId: "p", Fullname: id, Currency: &rpgv1.Currency{Gold: gold},
		}}); err != nil {
			t.Fatal(err)
		}
	}
}

// Gold reads a character's gold.
func Gold(t *testing.T, c rpgv1.RpgServiceClient, id string) int64 {
	t.Helper()
	got, err := c.ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: id})
	if err != nil {
		t.Fatal(err)
	}
	return got.GetCurrency().GetGold()
}

// Give transfers one gold and returns the transaction ID.
func Give(ctx context.Context, c rpgv1.RpgServiceClient, from, to string) (string, error) {
	var header metadata.MD
	_, err := c.Trade(ctx, &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: from, Currency: &rpgv1.Currency{Gold: 1}}, Rhs: &rpgv1.TradeSide{CharacterId: to},
	}, grpc.Header(&header))
	if err != nil || len(header.Get("rkcy-txn-id")) != 1 {
		return "", fmt.Errorf("%v, %w", header, err)
	}
	return header.Get("rkcy-txn-id")[0], nil
}

// Payment returns a trade in which c1 gives gold to c2.
func Payment(gold int64) *rpgv1.TradeRequest {
	return &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: gold}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
	}
}

// Trade returns a trade in which c1 and c2 give each other gold.
func Trade(lhs, rhs int64) *rpgv1.TradeRequest {
	return &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: lhs}},
		Rhs: &rpgv1.TradeSide{CharacterId: "c2", Currency: &rpgv1.Currency{Gold: rhs}},
	}
}

// Fund returns a request that adds gold to c1.
func Fund(gold int64) *rpgv1.FundCharacterRequest {
	return &rpgv1.FundCharacterRequest{Id: "c1", Currency: &rpgv1.Currency{Gold: gold}}
}

// Transfer returns a transaction that moves gold from one character to another.
func Transfer(from, to string, gold int64) txn.TypedStep[*rkcyv1.ResultList] {
	funds := &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: gold}}
	return txnfunc.List(rpgv1.CharacterDebitFunds(from, funds).Step, rpgv1.CharacterCreditFunds(to, funds).Step)
}

// Keyed returns a request context with an idempotency key.
func Keyed(ctx context.Context, key string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "idempotency-key", key)
}

// OnConcern returns the scope of a pause of a whole Concern.
func OnConcern(name string) *adminv1.Scope {
	return &adminv1.Scope{Concern: name}
}

// WantCode checks the gRPC code of err.
func WantCode(t *testing.T, err error, want codes.Code) {
	t.Helper()
	if status.Code(err) != want {
		t.Errorf("%v, want %v", err, want)
	}
}
