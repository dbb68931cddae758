package codegen_test

import (
	"errors"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/existing"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// keepsAmount is a validator that reads both amounts, as most do.
type keepsAmount struct{}

func (keepsAmount) ValidateUpdate(_ concern.Context, before, after *existing.Price) error {
	if after.AmountDecimal().LessThan(before.AmountDecimal()) {
		return errors.New("the amount cannot fall")
	}
	return nil
}

func (keepsAmount) ValidateDelete(_ concern.Context, before *existing.Price) error {
	if !before.AmountDecimal().IsZero() {
		return errors.New("the amount is not zero")
	}
	return nil
}

func TestNumericRefusesNewNaN(t *testing.T) {
	prices := concerntest.Of(existing.NewPrice(struct{}{})) // without a validator, which would check the text itself
	nan, finite := &existing.Price{Id: "p", Amount: "NaN"}, &existing.Price{Id: "p", Amount: "1.50"}
	concerntest.Run(t, prices, existing.PriceCreate(nan)).Rejected(errcode.InvalidArgument, "finite").About("amount")
	concerntest.Run(t, prices.Given(finite), existing.PriceUpdate(nan, "amount")).Rejected(errcode.InvalidArgument, "finite")
	concerntest.Run(t, prices.Given(nan), existing.PriceUpdate(nan, "*")).Becomes(nan) // a stored one may stay
}

func TestStoredNaNCanBeRepaired(t *testing.T) {
	damaged := concerntest.Of(existing.NewPrice(keepsAmount{})).Given(&existing.Price{Id: "p", Amount: "NaN"})
	repaired := &existing.Price{Id: "p", Amount: "1.50"}
	concerntest.Run(t, damaged, existing.PriceUpdate(repaired, "amount")).Becomes(repaired)
	concerntest.Run(t, damaged, existing.PriceDelete("p")).Gone()
}
