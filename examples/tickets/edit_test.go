package main

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"

	pb "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
)

// raisePrice is the example of Edit in docs/guide/transactions.md.
func raisePrice(tx txn.Tx, in *pb.SeatRequest) (*pb.SeatRequest, error) {
	id := in.GetId()
	pb.Seats(tx).Edit(id, func(s *pb.Seat) error {
		s.Price += 5
		return nil
	})
	return in, nil
}

func TestEditRaisesThePrice(t *testing.T) {
	raise := txn.NewFunction("raise", raisePrice)
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: application().Concerns, Functions: []txn.Function{raise}})
	r.Put(&pb.Show{Id: "hamlet"}, &pb.Seat{Id: "a1", ShowId: "hamlet", Price: 50})
	concerntest.Start(t, r, txn.Invoke[*pb.SeatRequest](raise, &pb.SeatRequest{Id: "a1"})).Ok()
	concerntest.Start(t, r, txn.Invoke[*pb.SeatRequest](raise, &pb.SeatRequest{Id: "a2"})).Rejected(errcode.NotFound)
	if seat := r.Instance(pb.SeatConcern, "a1").(*pb.Seat); seat.GetPrice() != 55 {
		t.Errorf("the price is %d, want 55", seat.GetPrice())
	}
}
