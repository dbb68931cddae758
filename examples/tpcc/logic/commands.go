package logic

import (
	"fmt"
	"strings"

	"github.com/shopspring/decimal"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Districts is the number of districts in a warehouse.
const Districts = 10

// Concerns returns the Concerns of the nine tables.
func Concerns() []platform.Concern {
	return []platform.Concern{
		pb.NewWarehouse(Warehouse{}), pb.NewDistrict(District{}), pb.NewCustomer(Customer{}), pb.NewHistory(nil),
		pb.NewOrder(Order{}), pb.NewNewOrderRow(nil), pb.NewOrderLine(OrderLine{}), pb.NewItem(nil), pb.NewStock(Stock{}),
	}
}

func dollars(cents int64) decimal.Decimal { return decimal.New(cents, -2) }

// Warehouse implements pb.WarehouseHandler.
type Warehouse struct{}

// Collect adds a payment to the year's total.
func (Warehouse) Collect(_ concern.Context, w *pb.Warehouse, in *pb.Amount) (*pb.Warehouse, error) {
	w.SetWYtdDecimal(w.WYtdDecimal().Add(dollars(in.GetCents())))
	return w, nil
}

// District implements pb.DistrictHandler.
type District struct{}

// Collect adds a payment to the year's total.
func (District) Collect(_ concern.Context, d *pb.District, in *pb.Amount) (*pb.District, error) {
	d.SetDYtdDecimal(d.DYtdDecimal().Add(dollars(in.GetCents())))
	return d, nil
}

// NumberOrder uses up an order number.
func (District) NumberOrder(_ concern.Context, d *pb.District, _ *pb.Nothing) (*pb.District, error) {
	d.DNextOId = new(d.GetDNextOId() + 1)
	return d, nil
}

// Customer implements pb.CustomerHandler.
type Customer struct{}

// Pay subtracts a payment from the balance. If the customer has bad credit, it also notes the payment in c_data.
func (Customer) Pay(_ concern.Context, c *pb.Customer, in *pb.CustomerPayment) (*pb.Customer, error) {
	amount := dollars(in.GetCents())
	c.SetCBalanceDecimal(c.CBalanceDecimal().Sub(amount))
	c.SetCYtdPaymentDecimal(c.CYtdPaymentDecimal().Add(amount))
	c.CPaymentCnt = new(c.GetCPaymentCnt() + 1)
	if c.GetCCredit() == "BC" {
		k := c.Key()
		data := fmt.Sprintf("%d %d %d %d %d %s|%s", k.Id, k.DId, k.WId, in.GetDistrict(), in.GetWarehouse(),
			amount.StringFixed(2), c.GetCData())
		c.CData = new(fmt.Sprintf("%.500s", data))
	}
	return c, nil
}

// Bill adds a delivered order to the balance.
func (Customer) Bill(_ concern.Context, c *pb.Customer, in *pb.Amount) (*pb.Nothing, error) {
	c.SetCBalanceDecimal(c.CBalanceDecimal().Add(dollars(in.GetCents())))
	c.CDeliveryCnt = new(c.GetCDeliveryCnt() + 1)
	return &pb.Nothing{}, nil
}

// Order implements pb.OrderHandler.
type Order struct{}

// Ship hands the order to a carrier.
func (Order) Ship(_ concern.Context, o *pb.Order, in *pb.Carrier) (*pb.Order, error) {
	o.OCarrierId = new(in.GetId())
	return o, nil
}

// OrderLine implements pb.OrderLineHandler.
type OrderLine struct{}

// Deliver sets the delivery date.
func (OrderLine) Deliver(ctx concern.Context, l *pb.OrderLine, _ *pb.Nothing) (*pb.OrderLine, error) {
	l.OlDeliveryD = timestamppb.New(ctx.EffectiveTime())
	return l, nil
}

// Stock implements pb.StockHandler.
type Stock struct{}

// Take removes items for an order line. If fewer than 10 would remain, 91 are added (clause 2.4.2.2).
func (Stock) Take(_ concern.Context, s *pb.Stock, in *pb.Withdrawal) (*pb.StockSummary, error) {
	if in.GetQuantity() < 1 || in.GetQuantity() > 10 || in.GetDistrict() < 1 || in.GetDistrict() > Districts {
		return nil, txn.Errorf(errcode.InvalidArgument, "the quantity is %d and the district is %d; both must be from 1 to 10",
			in.GetQuantity(), in.GetDistrict())
	}
	left := s.GetSQuantity() - in.GetQuantity()
	if left < 10 {
		left += 91
	}
	s.SQuantity, s.SYtd, s.SOrderCnt = &left, new(s.GetSYtd()+in.GetQuantity()), new(s.GetSOrderCnt()+1)
	if in.GetWarehouse() != s.Key().WId {
		s.SRemoteCnt = new(s.GetSRemoteCnt() + 1)
	}
	info := [Districts]string{
		s.GetSDist_01(), s.GetSDist_02(), s.GetSDist_03(), s.GetSDist_04(), s.GetSDist_05(),
		s.GetSDist_06(), s.GetSDist_07(), s.GetSDist_08(), s.GetSDist_09(), s.GetSDist_10(),
	}
	return &pb.StockSummary{Quantity: left, DistInfo: info[in.GetDistrict()-1], Original: isOriginal(s.GetSData())}, nil
}

// Count returns the quantity.
func (Stock) Count(_ concern.Context, s *pb.Stock, _ *pb.Nothing) (*pb.StockSummary, error) {
	return &pb.StockSummary{Quantity: s.GetSQuantity()}, nil
}

func isOriginal(data string) bool { return strings.Contains(data, "ORIGINAL") }
