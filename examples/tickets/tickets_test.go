package main

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/accountstest"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"

	pb "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
)

func TestHold(t *testing.T) {
	seats, hold := concerntest.Of(pb.NewSeat(Seat{})), pb.SeatHold("a1", &pb.Customer{Name: "ann"})
	until := timestamppb.New(concerntest.Epoch().Add(holdTime))
	concerntest.Run(t, seats.Given(&pb.Seat{Id: "a1"}), hold).
		Becomes(&pb.Seat{Id: "a1", State: pb.Seat_HELD, Holder: "ann", HeldUntil: until})
	concerntest.Run(t, seats.Given(&pb.Seat{Id: "a1", State: pb.Seat_SOLD}), hold).
		Rejected(errcode.FailedPrecondition, "is taken")
}

var ann, bob = txn.Caller{Name: "ann", EndUser: true}, txn.Caller{Name: "bob", EndUser: true}

func newRunner(t *testing.T) *concerntest.Runner {
	app := application()
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
	r.Put(&pb.Show{Id: "hamlet"}, &pb.Seat{Id: "a1", ShowId: "hamlet", Price: 50})
	return r
}

func TestReservationExpires(t *testing.T) {
	r, reserve := newRunner(t), pb.TicketsServiceReserve(&pb.ReserveRequest{ShowId: "hamlet", Count: 1})
	concerntest.StartAs(t, r, ann, reserve).Returns(&pb.Reservation{SeatIds: []string{"a1"}})
	concerntest.StartAs(t, r, bob, reserve).Rejected(errcode.FailedPrecondition)
	r.Advance(15 * time.Minute)
	concerntest.StartAs(t, r, bob, reserve).Ok()
}

func TestShowIsAddedWithAllSeatsOrNone(t *testing.T) {
	r := newRunner(t)
	in := &pb.AddShowRequest{Show: &pb.Show{Id: "othello"}, Seats: []*pb.Seat{{Id: "b1", Price: 9}, {Id: "b2"}}}
	concerntest.Start(t, r, pb.TicketsServiceAddShow(in)).Rejected(errcode.InvalidArgument, "price")
	in.Seats[1].Price = 9
	concerntest.Start(t, r, pb.TicketsServiceAddShow(in)).Ok() // it would fail if the first had left anything
	concerntest.StartAs(t, r, ann, pb.TicketsServiceReserve(&pb.ReserveRequest{ShowId: "othello", Count: 2})).Ok()
}

func TestDeclinedCardReleasesSeat(t *testing.T) {
	buy := pb.TicketsServiceBuy(&pb.BuyRequest{SeatId: "a1", Card: "stolen"})
	concerntest.StartAs(t, newRunner(t), ann, buy).Rejected(errcode.FailedPrecondition, "declined").
		Calls(`seat "a1" Claim: undone`, `seat "a1" Charge: FAILED_PRECONDITION`)
}

func TestBuyWhenFreeWaits(t *testing.T) {
	r := newRunner(t)
	concerntest.StartAs(t, r, ann, pb.TicketsServiceReserve(&pb.ReserveRequest{ShowId: "hamlet", Count: 1})).Ok()
	saga := concerntest.StartAs(t, r, bob, pb.TicketsServiceBuyWhenFree(&pb.BuyRequest{SeatId: "a1"})).Waiting()
	concerntest.StartAs(t, r, ann, pb.TicketsServiceGiveBack(&pb.SeatRequest{Id: "a1"})).Ok()
	saga.Ok()
}

func TestAvailabilityFollowsReservations(t *testing.T) {
	r := newRunner(t)
	offer := concerntest.Watch(t, r, pb.TicketsServiceAvailability(&pb.AvailabilityRequest{ShowId: "hamlet"}))
	concerntest.StartAs(t, r, ann, pb.TicketsServiceReserve(&pb.ReserveRequest{ShowId: "hamlet", Count: 1})).Ok()
	if got, err := offer.Value(); err != nil || got.GetFreeSeats() != 0 || !offer.Changed() || !offer.Shared() {
		t.Errorf("got %v, %v", got, err)
	}
}

func watchOffer(ctx context.Context, c *client.Client, draw func(*pb.Offer, error) error) error {
	request := &pb.AvailabilityRequest{ShowId: "hamlet"}
	return client.SubscribeQuery(ctx, c, pb.TicketsService_Availability_FullMethodName, request, draw)
}

var _ = watchOffer // the reference of the clients quotes it

func TestOnlyStaffCreateSeats(t *testing.T) {
	e := edgetest.Start(t, edgetest.Config{
		Services: application().Services, Runner: newRunner(t), RequireCredentials: true,
	})
	tickets := pb.NewTicketsServiceClient(e.As(e.Token(auth.Principal{Name: "ann"})).GRPC())
	_, err := tickets.CreateSeat(t.Context(), &pb.Seat{Id: "a2", ShowId: "hamlet", Price: 1})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("an end user's CreateSeat returned %v", err)
	}
}

func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }

func TestSaleSurvivesCrash(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{
		Application: application(), DSN: platformtest.Database(t), Processors: 2,
	})
	tickets := pb.NewTicketsServiceClient(edgetest.Client(t, client.Config{}, p.Clients()))
	createSeats(t, tickets)
	p.Processors[0].Kill()
	if _, err := tickets.Buy(t.Context(), &pb.BuyRequest{SeatId: "a1", Card: "visa"}); err != nil {
		t.Fatal(err)
	}
	p.Verify()
	if sold := p.Events("tickets.sales"); len(sold) != 1 {
		t.Errorf("the events are %v", sold)
	}
}

// createSeats creates a show with the seats a1 and a2.
func createSeats(t *testing.T, tickets pb.TicketsServiceClient) {
	t.Helper()
	_, err1 := tickets.CreateShow(t.Context(), &pb.Show{Id: "hamlet"})
	_, err2 := tickets.CreateSeat(t.Context(), &pb.Seat{Id: "a1", ShowId: "hamlet", Price: 50})
	_, err3 := tickets.CreateSeat(t.Context(), &pb.Seat{Id: "a2", ShowId: "hamlet", Price: 30})
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
}

// watchSeats calls draw with the cheapest free seats, and again whenever they change.
func watchSeats(ctx context.Context, c *client.Client, draw func([]*pb.Seat) error) error {
	query := &edgev1.SubscribeListRequest{
		Concern: pb.SeatConcern, Filter: `show_id = "hamlet" AND state = FREE`, OrderBy: "price", Limit: 10,
	}
	return c.SubscribeList(ctx, query, func(rows []*edgev1.ListRow) error {
		seats := make([]*pb.Seat, len(rows))
		for i, row := range rows {
			seats[i] = &pb.Seat{}
			if err := row.GetInstance().UnmarshalTo(seats[i]); err != nil {
				return err
			}
		}
		return draw(seats)
	})
}

func TestReservedSeatLeavesLiveList(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), DSN: platformtest.Database(t)})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	addr := p.Conn().Target()
	c, err := client.New(client.Config{Addrs: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	tickets := pb.NewTicketsServiceClient(c)
	createSeats(t, tickets)
	carol := accountstest.SignUp(t, p, accountstest.Form{Name: "carol"})
	tickets = pb.NewTicketsServiceClient(p.Clients().As(carol.Token).GRPC())

	reserved, done := false, errors.New("done")
	err = watchSeats(ctx, c, func(seats []*pb.Seat) error {
		var ids []string
		for _, s := range seats {
			ids = append(ids, s.GetId())
		}
		switch {
		case !reserved && slices.Equal(ids, []string{"a2", "a1"}):
			reserved = true
			_, err := tickets.Reserve(ctx, &pb.ReserveRequest{ShowId: "hamlet", Count: 1})
			return err
		case reserved && slices.Equal(ids, []string{"a1"}):
			return done
		}
		return nil
	})
	if !errors.Is(err, done) {
		t.Error(err)
	}
}
