package codegen_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/shopspring/decimal"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/existing"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestKeyTypeMatchesStoredKey(t *testing.T) {
	key := existing.SeatKey{
		Event: "018f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83", Row: "A/1", Number: 7, State: "new", Since: "2026-12-19T19:24:27Z",
	}
	if got := key.String(); got != seatKey {
		t.Errorf("String() = %q, want %q", got, seatKey)
	}
	if got := (&existing.Seat{Id: seatKey}).Key(); got != key {
		t.Errorf("Key() = %#v, want %#v", got, key)
	}
	if got, err := existing.ParseOrderKey("-9000000000"); err != nil || got.Id != -9000000000 {
		t.Errorf("ParseOrderKey = %#v, %v", got, err)
	}
}

func TestKeyParserRejectsMalformedKeys(t *testing.T) {
	for _, key := range []string{
		"", "e/r/7/new", "e/r/7/new/t/x", "e/r/07/new/t", "e/r/+7/new/t", "e/r/x/new/t", "e/r/2147483648/new/t", "e/%/7/new/t",
	} {
		if got, err := existing.ParseSeatKey(key); txn.CodeOf(err) != errcode.InvalidArgument || got != (existing.SeatKey{}) {
			t.Errorf("ParseSeatKey(%q) = %#v, %v", key, got, err)
		}
	}
}

func TestKeyPartNamesAreDistinctIdentifiers(t *testing.T) {
	for _, c := range []struct{ columns, want []string }{
		{[]string{"d_w_id", "d_id"}, []string{"WId", "Id"}},
		{[]string{"order_id", "line"}, []string{"OrderId", "Line"}},
		{[]string{"line_1", "line_2"}, []string{"Line1", "Line2"}},
		{[]string{"string", "aB", "a b", "2", "é"}, []string{"String_", "AB", "AB_", "Part2", "Part"}},
	} {
		if got := codegen.PartNames(c.columns); !slices.Equal(got, c.want) {
			t.Errorf("%q: got %q, want %q", c.columns, got, c.want)
		}
	}
}

func TestDecimalAccessorsAreExact(t *testing.T) {
	o := &existing.Order{Total: "0.10"}
	if !o.DiscountDecimal().IsZero() {
		t.Errorf("NULL is %v, want 0", o.DiscountDecimal())
	}
	o.SetDiscountDecimal(o.TotalDecimal().Add(decimal.RequireFromString("123456789012345678901234567890.2")))
	if want := "123456789012345678901234567890.3"; o.GetDiscount() != want {
		t.Errorf("got %s, want %s", o.GetDiscount(), want)
	}
	defer func() {
		if recover() == nil {
			t.Error("NaN was read as a number")
		}
	}()
	(&existing.Order{Total: "NaN"}).TotalDecimal()
}

// typedRules has validation methods that only report that they were called.
type typedRules struct{}

var errValidated = errors.New("the validation method was called")

func (typedRules) ValidateCreate(concern.Context, *existing.Order) error { return errValidated }

func (typedRules) ValidateUpdate(_ concern.Context, _, _ *existing.Order) error { return errValidated }

func TestValidationNeverSeesMalformedInput(t *testing.T) {
	var ctx concern.Context
	d := existing.NewOrder(typedRules{})
	valid, nan := &existing.Order{Id: "1", Total: "1.5"}, &existing.Order{Id: "1", Total: "NaN"}
	for i, err := range []error{
		d.ValidateCreate(ctx, &existing.Order{Id: "one"}), d.ValidateCreate(ctx, nan), d.ValidateUpdate(ctx, valid, nan),
	} {
		if txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("malformed input %d: %v", i, err)
		}
	}
	for i, err := range []error{d.ValidateCreate(ctx, valid), d.ValidateUpdate(ctx, nan, valid), d.ValidateUpdate(ctx, nan, nan)} {
		if !errors.Is(err, errValidated) {
			t.Errorf("acceptable input %d: %v", i, err)
		}
	}
}
