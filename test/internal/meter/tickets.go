package meter

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// The tickets example is a main package, which cannot be imported. This file repeats the code that a reservation runs,
// and TestTicketsCodeMatchesExample keeps the two alike.

const holdTime = 15 * time.Minute

// These types embed nil interfaces in place of the methods that no workload calls.
type (
	ticketsService struct{ pb.TicketsServiceHandler }
	seatHandler    struct{ pb.SeatHandler }
)

func (ticketsService) Reserve(tx txn.Tx, in *pb.ReserveRequest) (*pb.Reservation, error) {
	count := int(in.GetCount())
	if count < 1 || count > 10 {
		return nil, txn.Errorf(errcode.InvalidArgument, "reserve 1 to 10 seats")
	}
	seats := pb.Seats(tx)
	ids, err := seats.Available(in.GetShowId()).Limit(count).Keys().Get()
	if err != nil {
		return nil, err
	}
	if len(ids) < count {
		return nil, txn.Errorf(errcode.FailedPrecondition, "too few seats are free: %d", len(ids))
	}
	customer := &pb.Customer{Name: tx.Caller().Name}
	for _, id := range ids {
		seats.Hold(id, customer)
		seats.ScheduleCall(id, "expiry", pb.SeatDropHold(id, customer).At(tx.Now().Add(holdTime)))
	}
	return &pb.Reservation{SeatIds: ids}, nil
}

func (seatHandler) ValidateCreate(_ concern.Context, s *pb.Seat) error {
	if s.GetPrice() <= 0 {
		return txn.Errorf(errcode.InvalidArgument, "the price must be positive")
	}
	return nil
}

func (seatHandler) Hold(ctx concern.Context, s *pb.Seat, in *pb.Customer) (*pb.Seat, error) {
	if s.State != pb.Seat_FREE {
		return nil, txn.Errorf(errcode.FailedPrecondition, "seat %s is taken", s.Id)
	}
	s.State, s.Holder = pb.Seat_HELD, in.GetName()
	s.HeldUntil = timestamppb.New(ctx.EffectiveTime().Add(holdTime))
	return s, nil
}
