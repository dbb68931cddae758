package logic

import (
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Limits on the price (in cents) and the quantity of a cart item. They keep totals from
// overflowing.
const (
	MaxPrice    = 100_000_000
	MaxQuantity = 1000
)

// Product implements the commands of a product. Its stock is never negative.
type Product struct{}

// ValidateCreate rejects a product with no name, or with an invalid price or stock.
func (Product) ValidateCreate(_ concern.Context, in *shopv1.Product) error {
	switch {
	case in.GetName() == "":
		return invalid("name", "the product has no name")
	case in.GetPrice() <= 0 || in.GetPrice() > MaxPrice:
		return invalid("price", "the price is %d; it must be 1 to %d", in.GetPrice(), MaxPrice)
	case in.GetStock() < 0:
		return invalid("stock", "the stock is %d; it cannot be negative", in.GetStock())
	}
	return nil
}

// Reserve implements shopv1.ProductHandler.
func (Product) Reserve(_ concern.Context, p *shopv1.Product, in *shopv1.Item) (*shopv1.Product, error) {
	switch {
	case in.GetPrice() != p.GetPrice():
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s now costs %d, not %d; put it into the cart again",
			p.GetName(), p.GetPrice(), in.GetPrice())
	case in.GetQuantity() > p.GetStock():
		return nil, txn.Errorf(errcode.FailedPrecondition, "there are %d of %s, not %d", p.GetStock(), p.GetName(), in.GetQuantity())
	}
	p.Stock -= in.GetQuantity()
	return p, nil
}

// Restock implements shopv1.ProductHandler.
func (Product) Restock(_ concern.Context, p *shopv1.Product, in *shopv1.Item) (*shopv1.Product, error) {
	if in.GetQuantity() <= 0 || p.GetStock()+in.GetQuantity() < 0 {
		return nil, invalid("quantity", "%d of %s cannot be put into stock", in.GetQuantity(), p.GetName())
	}
	p.Stock += in.GetQuantity()
	return p, nil
}

func invalid(field, format string, args ...any) error {
	return txn.Errorf(errcode.InvalidArgument, format, args...).With(errdetail.Field, field)
}
