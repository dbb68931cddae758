package edge

import (
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Checkout implements shopv1.ShopServiceHandler. It is a saga, so it holds no locks while the customer pays. If it
// returns an error, the payment is refunded and the order is canceled.
//
// A request can run a second time: after a recovery has lost it, or after its idempotency key has expired. It then
// has the same order id, and the provider replays its charge. If the order still exists, the first step fails, so the
// charge is neither used for a second order nor refunded.
func (s Shop) Checkout(saga txn.Saga, in *shopv1.CheckoutRequest) (*shopv1.Order, error) {
	draft := &shopv1.Order{Id: saga.RequestKey(), CartId: in.GetCartId(), Email: in.GetEmail()}
	place := txn.Invoke[*shopv1.Order](placeOrder, draft)
	order, err := txn.Call(saga, place.CompensatedByResult(cancelOrder.Name)).Get()
	if err != nil {
		return nil, err
	}
	orders := shopv1.Orders(saga)
	payment, err := orders.Pay(order.GetId(), &shopv1.Card{Token: in.GetCard()}).Get()
	if err != nil {
		return nil, err
	}
	// A replayed charge may have been refunded since, or may be for a cart that has changed.
	if payment.GetState() == shopv1.PaymentState_REFUNDED ||
		payment.GetOrderId() != order.GetId() || payment.GetAmount() != order.GetTotal() {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"an earlier payment for this request was refunded or does not match the order; check out with a new idempotency key")
	}
	if payment.GetState() == shopv1.PaymentState_PENDING { // wait for the webhook, unless it has come first
		order, err = txn.Await(saga, shopv1.OrderRead(order.GetId()), s.PaymentTimeout, func(o *shopv1.Order) bool {
			return o.GetPaymentState() != shopv1.PaymentState_PENDING
		})
		if txn.CodeOf(err) == errcode.DeadlineExceeded { // clients retry after that code, but this failure is final
			return nil, txn.Errorf(errcode.FailedPrecondition, "the payment was not completed within %v", s.PaymentTimeout)
		} else if err != nil {
			return nil, err
		}
		payment.State = order.GetPaymentState()
	}
	if payment.GetState() != shopv1.PaymentState_SUCCEEDED {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the card was refused")
	}
	return orders.Confirm(order.GetId(), payment).Get()
}

// Functions returns the transaction functions that Checkout calls. They have no rpc, so clients cannot call them.
func Functions() []txn.Function { return []txn.Function{placeOrder, cancelOrder} }

// placeOrder turns a cart into an unpaid order, and reserves its goods. The cart must be the caller's. The other
// calls use the shop's own rights, because a customer may not change products.
var placeOrder = txn.NewFunction("shop.PlaceOrder", func(tx txn.Tx, order *shopv1.Order) (*shopv1.Order, error) {
	cart, err := shopv1.Carts(tx).AsCaller().Delete(order.GetCartId()).Get() // a second checkout of the same cart fails here
	if err != nil {
		return nil, err
	}
	order.Customer, order.Items = cart.GetCustomer(), cart.GetItems()
	for _, item := range order.GetItems() {
		order.Total += item.GetPrice() * item.GetQuantity()
		shopv1.Products(tx).Reserve(item.GetProductId(), item)
	}
	return shopv1.Orders(tx).Create(order).Get()
})

// cancelOrder undoes placeOrder. It restores the cart, unless staff have created a new one with the same id.
var cancelOrder = txn.NewFunction("shop.CancelOrder", func(tx txn.Tx, order *shopv1.Order) (*shopv1.Order, error) {
	shopv1.Orders(tx).Delete(order.GetId())
	for _, item := range order.GetItems() {
		shopv1.Products(tx).Restock(item.GetProductId(), item)
	}
	_, err := shopv1.Carts(tx).Create(&shopv1.Cart{Id: order.GetCartId(), Customer: order.GetCustomer(), Items: order.GetItems()}).Get()
	if err != nil && txn.CodeOf(err) != errcode.AlreadyExists {
		return nil, err
	}
	return order, nil
})
