package edge

import (
	"context"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Trade implements rpgv1.RpgServiceServer. Either both sides receive the other's offer, or nothing
// changes.
func (s *service) Trade(ctx context.Context, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	lhs, rhs := in.GetLhs(), in.GetRhs()
	if err := need("lhs.character_id", lhs.GetCharacterId()); err != nil {
		return nil, err
	}
	if err := need("rhs.character_id", rhs.GetCharacterId()); err != nil {
		return nil, err
	}
	if lhs.GetCharacterId() == rhs.GetCharacterId() {
		return nil, txn.Errorf(errcode.InvalidArgument, "a character cannot trade with itself").With(errdetail.Field, "rhs.character_id")
	}
	var b *txn.Builder
	switch in.GetMode() {
	case rpgv1.TradeMode_TRADE_MODE_ISOLATED:
		b = txn.New()
	case rpgv1.TradeMode_TRADE_MODE_SAGA:
		b = txn.Saga()
	default:
		return nil, txn.Errorf(errcode.InvalidArgument, "mode %v is not known", in.GetMode()).With(errdetail.Field, "mode")
	}
	// If a saga fails after a debit, it compensates by passing the debit's result to CreditFunds, so the
	// character gets back exactly the funds that were taken.
	debit := func(side *rpgv1.TradeSide) txn.TypedStep[*rpgv1.Funds] {
		return rpgv1.CharacterDebitFunds(side.GetCharacterId(), gives(side)).CompensatedByResult("CreditFunds")
	}
	lhsGives := txn.Add(b, debit(lhs))
	rhsGives := txn.Add(b, debit(rhs))
	lhsGets := txn.Add(b, rpgv1.CharacterCreditFunds(lhs.GetCharacterId(), &rpgv1.Funds{Currency: rhs.GetCurrency()}))
	rhsGets := txn.Add(b, rpgv1.CharacterCreditFunds(rhs.GetCharacterId(), &rpgv1.Funds{Currency: lhs.GetCurrency()}))
	// Credit the items that the debit step returns, which come from the giving character, instead of trusting
	// the items in the request. txn.Bind copies them from the debit's result into the credit's payload. That
	// dependency costs an extra visit, so skip it if there are no items.
	if len(lhs.GetItems()) > 0 {
		txn.Bind(b, lhsGives, "items", rhsGets, "items")
	}
	if len(rhs.GetItems()) > 0 {
		txn.Bind(b, rhsGives, "items", lhsGets, "items")
	}
	if in.GetMode() == rpgv1.TradeMode_TRADE_MODE_SAGA {
		// Debit before crediting, so that a character cannot spend funds that were never paid.
		txn.After(b, rhsGets, lhsGives)
		txn.After(b, lhsGets, rhsGives)
	}
	result, err := s.runner.Run(ctx, b)
	if err != nil {
		return nil, err
	}
	out := &rpgv1.TradeResponse{}
	if out.Lhs, err = lhsGets.Result(result); err != nil {
		return nil, err
	}
	if out.Rhs, err = rhsGets.Result(result); err != nil {
		return nil, err
	}
	return out, nil
}

func gives(side *rpgv1.TradeSide) *rpgv1.Funds {
	return &rpgv1.Funds{Currency: side.GetCurrency(), Items: side.GetItems()}
}
