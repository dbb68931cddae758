package recipes

import (
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Escrow holds Brock's funds until Thora becomes active.
func Escrow(saga txn.Saga, in *rpgv1.Funds) (*rpgv1.Character, error) {
	characters := rpgv1.Characters(saga)
	characters.DebitFunds("brock", in)
	_, err := txn.Await(saga, rpgv1.CharacterRead("thora"), 72*time.Hour, func(c *rpgv1.Character) bool { return c.Active })
	if err != nil {
		return nil, err // after the timeout, Brock gets his funds back
	}
	if saga.Version() >= 2 { // sagas that started with version 1 pay no fee
		characters.DebitFunds("thora", gold(1))
	}
	return characters.CreditFunds("thora", in).Get()
}

func gold(n int64) *rpgv1.Funds { return &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: n}} }
