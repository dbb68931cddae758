// Package edge implements the shop's API. Methods that only run one command are generated.
package edge

import (
	"cmp"
	"time"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Shop implements shopv1.ShopServiceHandler.
type Shop struct {
	// Payments is the payment provider.
	Payments partner.Client
	// PaymentTimeout limits the time for which the goods stay reserved for a pending payment.
	PaymentTimeout time.Duration
}

// CreateCart implements shopv1.ShopServiceHandler. A customer who could choose the id could find out whether another
// customer's cart exists, or take its id during a checkout.
func (Shop) CreateCart(tx txn.Tx, in *shopv1.CreateCartRequest) (*shopv1.Cart, error) {
	if tx.Caller().EndUser && in.GetId() != "" {
		return nil, txn.Errorf(errcode.PermissionDenied, "only staff can choose the id of a cart; leave it empty")
	}
	return shopv1.Carts(tx).AsCaller().Create(&shopv1.Cart{Id: cmp.Or(in.GetId(), tx.NewKey())}).Get()
}

// PutItem implements shopv1.ShopServiceHandler. Name and price come from the product, in the same transaction.
func (Shop) PutItem(tx txn.Tx, in *shopv1.PutItemRequest) (*shopv1.Cart, error) {
	product, err := shopv1.Products(tx).Read(in.GetProductId()).Get()
	if err != nil {
		return nil, err
	}
	item := &shopv1.Item{ProductId: product.GetId(), Name: product.GetName(), Price: product.GetPrice(), Quantity: in.GetQuantity()}
	return shopv1.Carts(tx).AsCaller().Put(in.GetCartId(), item).Get()
}
