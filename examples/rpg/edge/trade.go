package edge

import (
	"cmp"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Trade exchanges the funds of two sides. Either each side receives what the other gives, or nothing changes. It does
// not ask the owner of lhs, so end users can reach it only through AcceptOffer.
func (Game) Trade(tx txn.Tx, in *rpgv1.TradeRequest) (_ *rpgv1.TradeResponse, err error) {
	if err := checkSides(in.Lhs, in.Rhs); err != nil {
		return nil, err
	}
	characters := rpgv1.Characters(tx)
	fromLhs, fromRhs := gives(in.Lhs), gives(in.Rhs)
	lhsDebit := characters.Trusted().DebitFunds(in.Lhs.CharacterId, fromLhs)
	rhsDebit := characters.DebitFunds(in.Rhs.CharacterId, fromRhs)
	// The request only names its items, so they must come from the debits. Money needs no such wait: if a debit
	// fails, so does the transaction.
	if len(fromLhs.Items)+len(fromRhs.Items) > 0 {
		if fromLhs, err = lhsDebit.Get(); err != nil {
			return nil, err
		}
		if fromRhs, err = rhsDebit.Get(); err != nil {
			return nil, err
		}
	}
	lhsCredit := characters.Trusted().CreditFunds(in.Lhs.CharacterId, fromRhs)
	rhsCredit := characters.CreditFunds(in.Rhs.CharacterId, fromLhs)
	lhs, lhsErr := lhsCredit.Get()
	rhs, rhsErr := rhsCredit.Get()
	return &rpgv1.TradeResponse{Lhs: lhs, Rhs: rhs}, cmp.Or(lhsErr, rhsErr)
}

// TradeSaga is Trade as a saga: each debit and each credit commits on its own. If a step fails, the earlier ones are
// undone. A debit is undone by crediting its result, so the character gets back the very items that were taken.
func (Game) TradeSaga(saga txn.Saga, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	if err := checkSides(in.Lhs, in.Rhs); err != nil {
		return nil, err
	}
	lhsDebit := rpgv1.CharacterDebitFunds(in.Lhs.CharacterId, gives(in.Lhs))
	fromLhs, err := txn.Call(saga, lhsDebit.CompensatedByResult("CreditFunds")).Get()
	if err != nil {
		return nil, err
	}
	rhsDebit := rpgv1.CharacterDebitFunds(in.Rhs.CharacterId, gives(in.Rhs))
	fromRhs, err := txn.Call(saga, rhsDebit.CompensatedByResult("CreditFunds")).Get()
	if err != nil {
		return nil, err
	}
	lhs, err := rpgv1.Characters(saga).CreditFunds(in.Lhs.CharacterId, fromRhs).Get()
	if err != nil {
		return nil, err
	}
	rhs, err := rpgv1.Characters(saga).CreditFunds(in.Rhs.CharacterId, fromLhs).Get()
	return &rpgv1.TradeResponse{Lhs: lhs, Rhs: rhs}, err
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

// gives returns the funds that a side of a trade gives.
func gives(side *rpgv1.TradeSide) *rpgv1.Funds {
	return &rpgv1.Funds{Currency: side.GetCurrency(), Items: side.GetItems()}
}
