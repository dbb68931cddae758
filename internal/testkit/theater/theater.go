// Package theater is the application with which we measure reads: single seats, and the seat map of a show.
//
// It is written as the guides suggest. It must not be tuned, because its purpose is to show what a new user gets.
package theater

import (
	_ "embed"
	"fmt"

	pb "github.com/rocketcycle/rocketcycle/internal/testkit/theater/proto/theater/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Tables holds the statements that create the application's tables.
//
//go:embed proto/theater/v1/theater.rkcy.sql
var Tables string

// SeatsPerShow is the size of a seat map.
const SeatsPerShow = 1000

// SeatID returns the key of a show's nth seat.
func SeatID(show string, n int) string { return fmt.Sprintf("%s-%04d", show, n) }

// Seats returns the seats of a show before any is reserved.
func Seats(show string) *pb.SeatList {
	list := &pb.SeatList{}
	for n := range SeatsPerShow {
		list.Seats = append(list.Seats, &pb.Seat{Id: SeatID(show, n), ShowId: show, Price: int64(20 + n/100*10)})
	}
	return list
}

// Service implements pb.TheaterServiceHandler.
type Service struct{}

// AddSeats creates the given seats.
func (Service) AddSeats(tx txn.Tx, in *pb.SeatList) (*pb.SeatList, error) {
	for _, seat := range in.GetSeats() {
		pb.Seats(tx).Create(seat)
	}
	return &pb.SeatList{}, nil
}

// SeatMap returns whole instances, so the edge hides the names of other holders.
func (Service) SeatMap(tx txn.Tx, in *pb.ShowRequest) (*pb.SeatList, error) {
	seats, err := pb.Seats(tx).ByShow(in.GetShowId()).List()
	return &pb.SeatList{Seats: seats}, err
}

// Reserve holds the cheapest free seat for the caller.
func (Service) Reserve(tx txn.Tx, in *pb.ReserveRequest) (*pb.Seat, error) {
	seats, buyer := pb.Seats(tx), tx.Caller().Name
	best, err := seats.Available(in.GetShowId()).First()
	if err != nil {
		return nil, err
	}
	if in.GetGiveBack() != "" {
		old, err := seats.Read(in.GetGiveBack()).Get()
		if err != nil {
			return nil, err
		}
		if old.GetHolder() != buyer {
			return nil, txn.Errorf(errcode.FailedPrecondition, "seat %s is not yours", old.GetId())
		}
		seats.Update(&pb.Seat{Id: old.GetId()}, "state", "holder")
	}
	return seats.Update(&pb.Seat{Id: best.GetId(), State: pb.Seat_HELD, Holder: buyer}, "state", "holder").Get()
}
