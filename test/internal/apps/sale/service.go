package sale

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/sale/proto/stadium/v1"
)

// The messages with which the application refuses a request for seats.
const (
	OverLimit = "at most 4 tickets per person"
	SoldOut   = "sold out: no row has that many adjacent seats"
)

// maxWidth is the number of seats that fit into the bitmap of a row.
const maxWidth = 62

// service implements stadiumv1.StadiumServiceHandler.
type service struct{}

func seatID(row string, n int32) string { return fmt.Sprintf("%s-%02d", row, n) }

func (service) AddSection(tx txn.Tx, in *stadiumv1.AddSectionRequest) (*stadiumv1.Section, error) {
	s := in.GetSection()
	if s == nil || in.GetWidth() > maxWidth {
		return nil, txn.Errorf(errcode.InvalidArgument, "give a section whose rows have at most %d seats", maxWidth)
	}
	s.Capacity = in.GetRows() * in.GetWidth()
	s.Free = s.GetCapacity()
	for r := range in.GetRows() {
		row := &stadiumv1.Row{
			Id: fmt.Sprintf("%s-%02d", s.GetId(), r), EventId: s.GetEventId(), SectionId: s.GetId(),
			Rank: s.GetRank()*1000 + r, Width: in.GetWidth(),
		}
		refit(row)
		stadiumv1.Rows(tx).Create(row)
		for n := range in.GetWidth() {
			stadiumv1.Seats(tx).Create(&stadiumv1.Seat{Id: seatID(row.GetId(), n), EventId: s.GetEventId(), SectionId: s.GetId()})
		}
	}
	return stadiumv1.Sections(tx).Create(s).Get()
}

func (service) Hold(tx txn.Tx, in *stadiumv1.SeatsRequest) (*stadiumv1.Order, error) {
	if err := checkLimit(tx, in.GetEventId(), tx.Caller().Name, in.GetCount()); err != nil {
		return nil, err
	}
	return hold(tx, in.GetEventId(), tx.Caller().Name, in.GetCount())
}

// checkLimit fails unless a buyer may have count more tickets.
func checkLimit(tx txn.Tx, event, buyer string, count int32) error {
	if count < 1 || count > MaxTickets {
		return txn.Errorf(errcode.InvalidArgument, "ask for 1 to %d seats", MaxTickets)
	}
	orders, err := stadiumv1.Orders(tx).Active(event, buyer).List()
	if err != nil {
		return err
	}
	for _, o := range orders {
		count += o.GetCount()
	}
	if count > MaxTickets {
		return txn.Errorf(errcode.ResourceExhausted, OverLimit)
	}
	return nil
}

// hold creates an order for the best count adjacent seats.
func hold(tx txn.Tx, eventID, buyer string, count int32) (*stadiumv1.Order, error) {
	event, err := stadiumv1.Events(tx).Read(eventID).Get()
	if err != nil {
		return nil, err
	}
	row, err := bestRow(tx, eventID, count)
	if err != nil {
		return nil, err
	}
	span, err := stadiumv1.Rows(tx).Take(row.GetId(), &stadiumv1.Count{Value: count}).Get()
	if err != nil {
		return nil, err
	}
	section, err := stadiumv1.Sections(tx).AddFree(row.GetSectionId(), &stadiumv1.Count{Value: -count}).Get()
	if err != nil {
		return nil, err
	}
	expires := tx.Now().Add(time.Duration(event.GetHoldSeconds()) * time.Second)
	o := &stadiumv1.Order{
		Id: txn.JoinKey(eventID, tx.NewKey()), EventId: eventID, Buyer: buyer, SectionId: section.GetId(),
		RowId: row.GetId(), First: span.GetFirst(), Count: count,
		Amount: (section.GetPrice() + event.GetFee()) * int64(count), ExpiresAt: timestamppb.New(expires),
	}
	setSeats(tx, o, stadiumv1.Seat_HELD, o.GetId())
	expire := stadiumv1.StadiumServiceExpire(&stadiumv1.OrderRequest{Id: o.GetId()})
	stadiumv1.Orders(tx).ScheduleCall(o.GetId(), "expiry", expire.At(expires))
	return stadiumv1.Orders(tx).Create(o).Get()
}

// bestRow returns the row with the lowest rank among those that have count adjacent free seats.
func bestRow(tx txn.Tx, event string, count int32) (*stadiumv1.Row, error) {
	var best *stadiumv1.Row
	for fits := count; fits <= MaxTickets; fits++ {
		row, err := stadiumv1.Rows(tx).Fitting(event, fits).First()
		if txn.CodeOf(err) == errcode.NotFound {
			continue
		}
		if err != nil {
			return nil, err
		}
		if best == nil || row.GetRank() < best.GetRank() {
			best = row
		}
	}
	if best == nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, SoldOut)
	}
	return best, nil
}

func setSeats(tx txn.Tx, o *stadiumv1.Order, state stadiumv1.Seat_State, orderID string) {
	for n := range o.GetCount() {
		seat := &stadiumv1.Seat{Id: seatID(o.GetRowId(), o.GetFirst()+n), State: state, OrderId: orderID}
		stadiumv1.Seats(tx).Update(seat, "state", "order_id")
	}
}

func (service) Expire(tx txn.Tx, in *stadiumv1.OrderRequest) (*stadiumv1.Order, error) {
	o, err := stadiumv1.Orders(tx).Read(in.GetId()).Get()
	if err != nil || o.GetState() == stadiumv1.Order_PAID || o.GetState() == stadiumv1.Order_RELEASED {
		return o, err
	}
	o.State = stadiumv1.Order_RELEASED
	stadiumv1.Orders(tx).Update(o, "state")
	setSeats(tx, o, stadiumv1.Seat_FREE, "")
	stadiumv1.Rows(tx).Give(o.GetRowId(), &stadiumv1.Span{First: o.GetFirst(), Count: o.GetCount()})
	stadiumv1.Sections(tx).AddFree(o.GetSectionId(), &stadiumv1.Count{Value: o.GetCount()})
	return o, offer(tx, o.GetEventId())
}

// offer gives holds to those of the first ten waiters whose wish can be met.
func offer(tx txn.Tx, event string) error {
	for w, err := range stadiumv1.Waiters(tx).Queue(event).Limit(10).All() {
		if err != nil {
			return err
		}
		err = checkLimit(tx, event, w.GetBuyer(), w.GetCount())
		if err == nil {
			_, err = hold(tx, event, w.GetBuyer(), w.GetCount())
		}
		switch txn.CodeOf(err) {
		case 0, errcode.ResourceExhausted:
			stadiumv1.Waiters(tx).Delete(w.GetId())
		case errcode.FailedPrecondition: // still sold out for this waiter, but the next may want fewer seats
		default:
			return err
		}
	}
	return nil
}

func (service) JoinWaitlist(tx txn.Tx, in *stadiumv1.SeatsRequest) (*stadiumv1.Place, error) {
	buyer := tx.Caller().Name
	if err := checkLimit(tx, in.GetEventId(), buyer, in.GetCount()); err != nil {
		return nil, err
	}
	id := txn.JoinKey(in.GetEventId(), buyer)
	stadiumv1.Waiters(tx).Ensure(&stadiumv1.Waiter{
		Id: id, EventId: in.GetEventId(), Buyer: buyer, Count: in.GetCount(), JoinedAt: timestamppb.New(tx.Now()),
	})
	rank, err := stadiumv1.Waiters(tx).Trusted().Queue(in.GetEventId()).Rank(id)
	return &stadiumv1.Place{Position: int64(rank) + 1}, err
}

func (service) Checkout(saga txn.Saga, in *stadiumv1.CheckoutRequest) (*stadiumv1.Order, error) {
	orders, card := stadiumv1.Orders(saga), &stadiumv1.Card{Token: in.GetCard()}
	if _, err := orders.AsCaller().Claim(in.GetOrderId(), card).Get(); err != nil {
		return nil, err
	}
	payment, err := orders.Charge(in.GetOrderId(), card).Get()
	if err != nil {
		return nil, err
	}
	// If the hold has expired, this fails, and the charge is refunded.
	return txn.Call(saga, stadiumv1.StadiumServiceConfirm(payment)).Get()
}

func (service) Confirm(tx txn.Tx, in *stadiumv1.Payment) (*stadiumv1.Order, error) {
	o, err := stadiumv1.Orders(tx).Read(in.GetOrderId()).Get()
	if err != nil {
		return nil, err
	}
	if o.GetState() != stadiumv1.Order_PAYING {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the hold expired during the payment")
	}
	o.State = stadiumv1.Order_PAID
	o.PaymentId = in.GetId()
	setSeats(tx, o, stadiumv1.Seat_SOLD, o.GetId())
	for n := range o.GetCount() {
		stadiumv1.Tickets(tx).Ensure(&stadiumv1.Ticket{
			Id: seatID(o.GetRowId(), o.GetFirst()+n), Holder: o.GetBuyer(), OrderId: o.GetId(),
			Barcode: fmt.Sprintf("%016x", tx.Rand().Uint64()),
		})
	}
	stadiumv1.Orders(tx).CancelCall(o.GetId(), "expiry")
	return stadiumv1.Orders(tx).Update(o, "state", "payment_id").Get()
}
