package logic

import (
	"slices"

	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

// MaxItems is the maximum number of different products in a cart.
const MaxItems = 100

// Cart implements the commands of a cart.
type Cart struct{}

// Put implements shopv1.CartHandler.
func (Cart) Put(_ concern.Context, c *shopv1.Cart, in *shopv1.Item) (*shopv1.Cart, error) {
	if in.GetQuantity() < 0 || in.GetQuantity() > MaxQuantity {
		return nil, invalid("quantity", "the quantity is %d; it must be 0 to %d", in.GetQuantity(), MaxQuantity)
	}
	c.Items = slices.DeleteFunc(c.Items, func(i *shopv1.Item) bool { return i.GetProductId() == in.GetProductId() })
	if in.GetQuantity() > 0 {
		c.Items = append(c.Items, in)
	}
	if len(c.GetItems()) > MaxItems {
		return nil, invalid("product_id", "a cart can hold at most %d different products", MaxItems)
	}
	return c, nil
}
