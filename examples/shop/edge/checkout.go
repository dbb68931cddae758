package edge

import (
	"context"

	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Checkout implements shopv1.ShopServiceServer. It is a saga, so it holds no locks while the
// customer pays. If a step is rejected, the earlier steps are undone.
func (s *service) Checkout(ctx context.Context, in *shopv1.CheckoutRequest) (*shopv1.Order, error) {
	b := txn.New()
	read := txn.Add(b, shopv1.CartRead(in.GetCartId()))
	result, err := s.runner.Run(ctx, b)
	if err != nil {
		return nil, err
	}
	cart, err := read.Result(result)
	if err != nil {
		return nil, err
	}

	b = txn.Saga()
	// Delete the cart first, so that a second checkout of the same cart fails.
	taken := txn.Add(b, shopv1.CartDelete(cart.GetId()))
	txn.Unchanged(b, taken, result.Version(0))
	order := &shopv1.Order{Id: b.NewKey(), Email: in.GetEmail(), Items: cart.GetItems()}
	for _, item := range cart.GetItems() {
		order.Total += item.GetPrice() * item.GetQuantity()
		txn.After(b, txn.Add(b, shopv1.ProductReserve(item.GetProductId(), item)), taken)
	}
	txn.After(b, txn.Add(b, shopv1.OrderCreate(order)), taken)
	paid := txn.Add(b, shopv1.OrderPay(order.GetId(), &shopv1.Card{Token: in.GetCard()}))
	confirmed := txn.Add(b, shopv1.OrderConfirm(order.GetId(), &shopv1.Payment{}))
	txn.Bind(b, paid, "", confirmed, "")
	if result, err = s.runner.Run(ctx, b); err != nil {
		return nil, err
	}
	return confirmed.Result(result)
}
