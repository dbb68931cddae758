package main

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"

	pb "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
)

// Service implements pb.TicketsServiceHandler.
type Service struct{}

// AddShow creates a show with all of its seats, or nothing.
func (Service) AddShow(tx txn.Tx, in *pb.AddShowRequest) (*pb.Show, error) {
	if in.GetShow() == nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "the show is missing")
	}
	show := pb.Shows(tx).Create(in.GetShow())
	for _, seat := range in.GetSeats() {
		pb.Seats(tx).Create(&pb.Seat{Id: seat.GetId(), ShowId: in.GetShow().GetId(), Price: seat.GetPrice()})
	}
	return show.Get()
}

func (Service) Reserve(tx txn.Tx, in *pb.ReserveRequest) (*pb.Reservation, error) {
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

func (Service) GiveBack(tx txn.Tx, in *pb.SeatRequest) (*pb.Seat, error) {
	seats := pb.Seats(tx)
	seats.CancelCall(in.GetId(), "expiry")
	return seats.AsCaller().DropHold(in.GetId(), &pb.Customer{Name: tx.Caller().Name}).Get()
}

func (Service) Buy(saga txn.Saga, in *pb.BuyRequest) (*pb.Seat, error) {
	seats, id := pb.Seats(saga), in.GetSeatId()
	if _, err := seats.Claim(id, &pb.Customer{Name: saga.Caller().Name}).Get(); err != nil {
		return nil, err
	}
	payment, err := seats.Charge(id, &pb.Card{Token: in.GetCard()}).Get()
	if err != nil {
		return nil, err // Release undoes Claim
	}
	return seats.Sell(id, payment).Get()
}

func (s Service) BuyWhenFree(saga txn.Saga, in *pb.BuyRequest) (*pb.Seat, error) {
	free := func(seat *pb.Seat) bool { return seat.State == pb.Seat_FREE }
	if _, err := txn.Await(saga, pb.SeatRead(in.GetSeatId()), 24*time.Hour, free); err != nil {
		return nil, err
	}
	return s.Buy(saga, in)
}

func (Service) Availability(tx txn.Tx, in *pb.AvailabilityRequest) (*pb.Offer, error) {
	show, err := pb.Shows(tx).Read(in.GetShowId()).Get()
	if err != nil {
		return nil, err
	}
	free, err := pb.Seats(tx).Available(show.GetId()).Count().Get()
	return &pb.Offer{Title: show.GetTitle(), FreeSeats: int32(free)}, err
}

func (Service) Report(ctx context.Context, runner txn.Runner, in *pb.ReportRequest) (*pb.Sales, error) {
	show, err := txn.Do(ctx, runner, pb.ShowRead(in.GetShowId()))
	if err != nil {
		return nil, err
	}
	sales := &pb.Sales{Title: show.GetTitle()}
	err = postgres.ReaderOf(runner).Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
		const query = "SELECT coalesce(sum(price), 0) FROM seat WHERE show_id = $1 AND state = $2"
		return tx.QueryRow(ctx, query, show.GetId(), int32(pb.Seat_SOLD)).Scan(&sales.Total)
	})
	return sales, err
}
