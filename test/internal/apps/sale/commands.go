package sale

import (
	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/sale/proto/stadium/v1"
)

// MaxTickets is the number of tickets that one person may have for an event.
const MaxTickets = 4

type sectionCommands struct{}

func (sectionCommands) AddFree(_ concern.Context, s *stadiumv1.Section, in *stadiumv1.Count) (*stadiumv1.Section, error) {
	s.Free += in.GetValue()
	return s, nil
}

type rowCommands struct{}

func (rowCommands) Take(_ concern.Context, r *stadiumv1.Row, in *stadiumv1.Count) (*stadiumv1.Span, error) {
	return Take(r, in.GetValue())
}

func (rowCommands) Give(_ concern.Context, r *stadiumv1.Row, in *stadiumv1.Span) (*stadiumv1.Row, error) {
	r.Taken &^= mask(in.GetFirst(), in.GetCount())
	refit(r)
	return r, nil
}

// Take marks the first count adjacent free seats of a row as taken, and returns them.
func Take(r *stadiumv1.Row, count int32) (*stadiumv1.Span, error) {
	first := find(r, count)
	if first < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "row %s is full", r.GetId())
	}
	r.Taken |= mask(first, count)
	refit(r)
	return &stadiumv1.Span{First: first, Count: count}, nil
}

func mask(first, count int32) int64 { return (1<<count - 1) << first }

// find returns the first of count adjacent free seats, or -1.
func find(r *stadiumv1.Row, count int32) int32 {
	for first := int32(0); first+count <= r.GetWidth(); first++ {
		if r.GetTaken()&mask(first, count) == 0 {
			return first
		}
	}
	return -1
}

// refit updates the size of the largest order that fits into a row.
func refit(r *stadiumv1.Row) {
	r.Fits = MaxTickets
	for r.GetFits() > 0 && find(r, r.GetFits()) < 0 {
		r.Fits--
	}
}

type orderCommands struct{ payments partner.Client }

func (orderCommands) Claim(_ concern.Context, o *stadiumv1.Order, _ *stadiumv1.Card) (*stadiumv1.Order, error) {
	if o.GetState() != stadiumv1.Order_HELD {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the order is %s", o.GetState())
	}
	o.State = stadiumv1.Order_PAYING
	return o, nil
}

func (orderCommands) Unclaim(_ concern.Context, o *stadiumv1.Order, _ *stadiumv1.Card) (*stadiumv1.Order, error) {
	if o.GetState() == stadiumv1.Order_PAYING {
		o.State = stadiumv1.Order_HELD
	}
	return o, nil
}

func (h orderCommands) Charge(call concern.Call, o *stadiumv1.Order, in *stadiumv1.Card) (*stadiumv1.Payment, error) {
	charge := partner.Charge{Order: o.GetId(), Amount: o.GetAmount(), Card: in.GetToken()}
	payment, err := h.payments.Charge(call, call.IdempotencyKey(), charge)
	if err != nil {
		return nil, err
	}
	return &stadiumv1.Payment{Id: payment.GetId(), OrderId: o.GetId()}, nil
}

func (h orderCommands) Refund(call concern.Call, o *stadiumv1.Order, _ *stadiumv1.Card) (*stadiumv1.Payment, error) {
	return &stadiumv1.Payment{}, h.payments.Refund(call, call.Undoes(), o.GetId())
}
