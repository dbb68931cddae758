package edge

import (
	"cmp"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Trade exchanges the funds of two sides. Either each side receives what the other gives, or nothing changes. It asks
// neither owner, so end users can reach it only through AcceptOffer.
func (Game) Trade(tx txn.Tx, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	lhs, rhs := in.GetLhs(), in.GetRhs()
	if err := checkSides(lhs, rhs); err != nil {
		return nil, err
	}
	lhsDebit, rhsDebit := debit(tx, lhs), debit(tx, rhs)
	fromLhs, lhsErr := taken(lhs, lhsDebit)
	fromRhs, rhsErr := taken(rhs, rhsDebit)
	if err := cmp.Or(lhsErr, rhsErr); err != nil {
		return nil, err
	}
	characters := rpgv1.Characters(tx)
	lhsCredit, rhsCredit := characters.CreditFunds(lhs.GetCharacterId(), fromRhs), characters.CreditFunds(rhs.GetCharacterId(), fromLhs)
	out := &rpgv1.TradeResponse{}
	out.Lhs, lhsErr = lhsCredit.Get()
	out.Rhs, rhsErr = rhsCredit.Get()
	return out, cmp.Or(lhsErr, rhsErr)
}

// TradeSaga is Trade as a saga: each debit and each credit commits on its own.
func (g Game) TradeSaga(saga txn.Saga, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	return g.Trade(saga, in)
}

// checkSides returns an error unless the sides name two different characters.
func checkSides(lhs, rhs *rpgv1.TradeSide) error {
	if err := cmp.Or(service.Require("lhs.character_id", lhs.GetCharacterId()),
		service.Require("rhs.character_id", rhs.GetCharacterId())); err != nil {
		return err
	}
	if lhs.GetCharacterId() == rhs.GetCharacterId() {
		return txn.Errorf(errcode.InvalidArgument, "a character cannot trade with itself").With(errdetail.Field, "rhs.character_id")
	}
	return nil
}

// debit takes a side's funds from its character. A saga undoes that by passing the result to CreditFunds, so the character
// gets back exactly the funds that were taken.
func debit(tx txn.Tx, side *rpgv1.TradeSide) txn.Future[*rpgv1.Funds] {
	return txn.Call(tx, rpgv1.CharacterDebitFunds(side.GetCharacterId(), gives(side)).CompensatedByResult("CreditFunds"))
}

// taken returns the funds that a debit takes. Items come from the character, not from the request. Waiting for them
// can cost a trip to another processor, so a side without items does not wait.
func taken(side *rpgv1.TradeSide, debit txn.Future[*rpgv1.Funds]) (*rpgv1.Funds, error) {
	if len(side.GetItems()) == 0 {
		return gives(side), nil
	}
	return debit.Get()
}

func gives(side *rpgv1.TradeSide) *rpgv1.Funds {
	return &rpgv1.Funds{Currency: side.GetCurrency(), Items: side.GetItems()}
}
