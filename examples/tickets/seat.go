package main

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"

	pb "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
)

const holdTime = 15 * time.Minute

// Seat implements pb.SeatHandler.
type Seat struct{ Payments *Provider }

func (Seat) ValidateCreate(_ concern.Context, s *pb.Seat) error {
	if s.GetPrice() <= 0 {
		return txn.Errorf(errcode.InvalidArgument, "the price must be positive")
	}
	return nil
}

func (Seat) Hold(ctx concern.Context, s *pb.Seat, in *pb.Customer) (*pb.Seat, error) {
	if s.State != pb.Seat_FREE {
		return nil, txn.Errorf(errcode.FailedPrecondition, "seat %s is taken", s.Id)
	}
	s.State, s.Holder = pb.Seat_HELD, in.GetName()
	s.HeldUntil = timestamppb.New(ctx.EffectiveTime().Add(holdTime))
	return s, nil
}

// DropHold does nothing if the customer has begun to pay, or no longer holds the seat.
func (Seat) DropHold(_ concern.Context, s *pb.Seat, in *pb.Customer) (*pb.Seat, error) {
	if s.State == pb.Seat_HELD && s.Holder == in.GetName() {
		s.State, s.Holder, s.HeldUntil = pb.Seat_FREE, "", nil
	}
	return s, nil
}

func (Seat) Claim(_ concern.Context, s *pb.Seat, in *pb.Customer) (*pb.Seat, error) {
	mine := s.State == pb.Seat_HELD && s.Holder == in.GetName()
	if s.State != pb.Seat_FREE && !mine {
		return nil, txn.Errorf(errcode.FailedPrecondition, "seat %s is taken", s.Id)
	}
	s.State, s.Holder, s.HeldUntil = pb.Seat_PAYING, in.GetName(), nil
	return s, nil
}

func (Seat) Release(_ concern.Context, s *pb.Seat, _ *pb.Customer) (*pb.Seat, error) {
	s.State, s.Holder = pb.Seat_FREE, ""
	return s, nil
}

func (h Seat) Charge(call concern.Call, s *pb.Seat, in *pb.Card) (*pb.Payment, error) {
	id, err := h.Payments.Charge(call, call.IdempotencyKey(), in.GetToken(), s.Price)
	return &pb.Payment{Id: id}, err
}

func (h Seat) Refund(call concern.Call, _ *pb.Seat, _ *pb.Card) (*pb.Payment, error) {
	return &pb.Payment{}, h.Payments.Cancel(call, call.Undoes())
}

func (Seat) Sell(ctx concern.Context, s *pb.Seat, in *pb.Payment) (*pb.Seat, error) {
	s.State, s.PaymentId = pb.Seat_SOLD, in.GetId()
	ctx.Publish(&pb.SeatSold{Price: s.Price})
	return s, nil
}
