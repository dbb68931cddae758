package logic

import (
	"strings"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Order implements the commands of an order.
type Order struct {
	// Payments is the payment provider.
	Payments partner.Client
}

// ValidateCreate rejects an order without items or without an email address.
func (Order) ValidateCreate(_ concern.Context, in *shopv1.Order) error {
	switch {
	case len(in.GetItems()) == 0:
		return txn.Errorf(errcode.FailedPrecondition, "the cart is empty")
	case !strings.Contains(in.GetEmail(), "@"):
		return invalid("email", "%q is not an email address", in.GetEmail())
	}
	return nil
}

// Pay implements shopv1.OrderHandler. It is an external call: it may block, and is retried with the
// same idempotency key until the provider responds.
func (o Order) Pay(ctx concern.Call, order *shopv1.Order, in *shopv1.Card) (*shopv1.Payment, error) {
	return o.Payments.Charge(ctx, ctx.IdempotencyKey(), partner.Charge{Order: order.GetId(), Amount: order.GetTotal(), Card: in.GetToken()})
}

// Refund implements shopv1.OrderHandler. It also runs if the outcome of the charge is unknown.
func (o Order) Refund(ctx concern.Call, order *shopv1.Order, _ *shopv1.Card) (*shopv1.Payment, error) {
	return &shopv1.Payment{}, o.Payments.Refund(ctx, ctx.Undoes(), order.GetId())
}

// RecordPayment implements shopv1.OrderHandler. Webhooks may be repeated, and may arrive in any order.
func (Order) RecordPayment(_ concern.Context, o *shopv1.Order, in *shopv1.Payment) (*shopv1.Order, error) {
	if o.GetPaymentState() == shopv1.PaymentState_PENDING {
		o.PaymentId, o.PaymentState = in.GetId(), in.GetState()
	}
	return o, nil
}

// Confirm implements shopv1.OrderHandler.
func (Order) Confirm(_ concern.Context, o *shopv1.Order, in *shopv1.Payment) (*shopv1.Order, error) {
	o.Status, o.PaymentId, o.PaymentState = shopv1.Status_PAID, in.GetId(), in.GetState()
	return o, nil
}
