package meter

import (
	"fmt"

	pb "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const showKey = "premiere"

// reservations returns end users who each reserve two seats of one show.
func reservations() *Workload {
	w := boxOffice(4000)
	w.BatchSize = 32
	return w
}

// refusedReservations returns end users who ask for seats of a show whose seats are all held.
func refusedReservations() *Workload {
	const seats = 200
	w := boxOffice(seats)
	for range seats / 2 {
		w.Setup = append(w.Setup, w.Next())
	}
	w.BatchSize = 128
	w.Refusal = errcode.FailedPrecondition
	return w
}

// boxOffice returns the tickets example, with one show that has the given number of seats.
func boxOffice(seats int) *Workload {
	seat := pb.NewSeat(seatHandler{})
	seat.Before = true // the example has a change handler
	setup := []Request{{Step: pb.ShowCreate(&pb.Show{Id: showKey, Title: "Premiere"}).Step}}
	for n := range seats {
		s := &pb.Seat{Id: fmt.Sprintf("%s-%04d", showKey, n), ShowId: showKey, Price: int64(20 + n%8*10)}
		setup = append(setup, Request{Step: pb.SeatCreate(s).Step})
	}
	buyers := 0
	return &Workload{
		Concerns:  []rkcyimpl.Concern{pb.NewShow(nil), seat},
		Functions: pb.NewTicketsService(ticketsService{}).Functions,
		Setup:     setup,
		Next: func() Request {
			buyers++
			step := pb.TicketsServiceReserve(&pb.ReserveRequest{ShowId: showKey, Count: 2}).Step
			return Request{Step: step, User: fmt.Sprintf("buyer%05d", buyers)}
		},
	}
}
