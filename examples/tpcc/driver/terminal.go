package driver

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
)

// terminal sends the requests of one user, who belongs to a warehouse and a district.
type terminal struct {
	client              pb.TpccClient
	scale               *pb.Scale
	warehouse, district int32
}

// next sends a random request of the standard mix (clause 5.2.3), and returns the name of its transaction.
func (t terminal) next(ctx context.Context) (name string, err error) {
	switch n := between(1, 100); {
	case n <= 45:
		return NewOrder, t.newOrder(ctx)
	case n <= 88:
		return Payment, t.payment(ctx)
	case n <= 92:
		_, err = t.client.OrderStatus(ctx, t.customer(t.warehouse, between(1, logic.Districts)))
		return OrderStatus, err
	case n <= 96:
		_, err = t.client.Delivery(ctx, &pb.DeliveryRequest{Warehouse: t.warehouse, Carrier: between(1, 10)})
		return Delivery, err
	default:
		_, err = t.client.StockLevel(ctx, &pb.StockLevelRequest{Warehouse: t.warehouse, District: t.district, Threshold: between(10, 20)})
		return StockLevel, err
	}
}

// errRolledBack reports that an order with an unknown item was rejected, as intended.
var errRolledBack = errors.New("rolled back")

// newOrder orders 1% of the lines from another warehouse, and an unknown item in 1% of the orders (clause 2.4.1).
func (t terminal) newOrder(ctx context.Context) error {
	in := &pb.NewOrderRequest{Warehouse: t.warehouse, District: between(1, logic.Districts), Customer: t.customerID()}
	for range between(5, 15) {
		line := &pb.NewOrderRequest_Line{Item: skewed(8191, 0, 1, t.scale.GetItems()), Warehouse: t.warehouse, Quantity: between(1, 10)}
		if chance(1) {
			line.Warehouse = t.remote()
		}
		in.Lines = append(in.Lines, line)
	}
	invalid := chance(1)
	if invalid {
		in.Lines[len(in.GetLines())-1].Item = t.scale.GetItems() + 1
	}
	_, err := t.client.NewOrder(ctx, in)
	switch {
	case invalid && status.Code(err) == codes.NotFound:
		return errRolledBack
	case invalid && err == nil:
		return errors.New("an order with an unknown item was accepted")
	}
	return err
}

// payment selects a customer of another warehouse in 15% of the payments (clause 2.5.1).
func (t terminal) payment(ctx context.Context) error {
	d := between(1, logic.Districts)
	customer := t.customer(t.warehouse, d)
	if t.scale.GetWarehouses() > 1 && chance(15) {
		customer = t.customer(t.remote(), between(1, logic.Districts))
	}
	_, err := t.client.Payment(ctx, &pb.PaymentRequest{
		Warehouse: t.warehouse, District: d, Customer: customer, Cents: int64(between(100, 500_000)),
	})
	return err
}

// customer selects a customer by last name in 60% of the calls, and otherwise by id.
func (t terminal) customer(w, d int32) *pb.CustomerSelector {
	if chance(60) {
		return &pb.CustomerSelector{
			Warehouse: w, District: d, LastName: lastName(skewed(255, runNameShift, 0, min(t.scale.GetCustomers(), names)-1)),
		}
	}
	return &pb.CustomerSelector{Warehouse: w, District: d, Id: t.customerID()}
}

func (t terminal) customerID() int32 { return skewed(1023, 0, 1, t.scale.GetCustomers()) }

// remote returns another warehouse, if there is one.
func (t terminal) remote() int32 {
	n := t.scale.GetWarehouses()
	return (t.warehouse+between(0, max(n-2, 0)))%n + 1
}
