package logic

import (
	"cmp"
	"slices"

	"github.com/shopspring/decimal"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Service implements pb.TpccHandler. Its functions make all independent calls before they get the first result, so
// that the platform can group the calls by worker and load their rows together. The exception is the warehouse, for
// which all terminals contend. They call it last, so that it is not locked while they wait for other rows.
type Service struct{}

// NewOrder enters an order (clause 2.4).
func (Service) NewOrder(tx txn.Tx, in *pb.NewOrderRequest) (*pb.NewOrderResponse, error) {
	w, d, lines := in.GetWarehouse(), in.GetDistrict(), in.GetLines()
	if len(lines) < 1 || len(lines) > 15 {
		return nil, txn.Errorf(errcode.InvalidArgument, "the order has %d lines; it must have from 1 to 15", len(lines))
	}
	items, stocks, allLocal := make([]txn.Future[*pb.Item], len(lines)), make([]txn.Future[*pb.StockSummary], len(lines)), int32(1)
	for i, l := range lines {
		items[i] = pb.Items(tx).Read(pb.ItemKey{Id: l.GetItem()})
		stocks[i] = pb.Stocks(tx).Take(pb.StockKey{WId: l.GetWarehouse(), IId: l.GetItem()},
			&pb.Withdrawal{Quantity: l.GetQuantity(), Warehouse: w, District: d})
		if l.GetWarehouse() != w {
			allLocal = 0
		}
	}
	readCustomer := pb.Customers(tx).Read(pb.CustomerKey{WId: w, DId: d, Id: in.GetCustomer()})
	district, err1 := pb.Districts(tx).NumberOrder(pb.DistrictKey{WId: w, Id: d}, &pb.Nothing{}).Get()
	customer, err2 := readCustomer.Get()
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	o := district.GetDNextOId() - 1
	out, sum := &pb.NewOrderResponse{Order: &pb.Order{
		Id: pb.OrderKey{WId: w, DId: d, Id: o}.String(), OCId: new(in.GetCustomer()),
		OEntryD: timestamppb.New(tx.Now()), OOlCnt: new(int32(len(lines))), OAllLocal: &allLocal,
	}}, decimal.Zero
	for i, l := range lines {
		item, err1 := items[i].Get()
		stock, err2 := stocks[i].Get()
		if err := cmp.Or(err1, err2); err != nil {
			return nil, err // an unknown item rolls back the whole order
		}
		amount := item.IPriceDecimal().Mul(decimal.NewFromInt32(l.GetQuantity()))
		sum = sum.Add(amount)
		pb.OrderLines(tx).Create(&pb.OrderLine{
			Id: pb.OrderLineKey{WId: w, DId: d, OId: o, Number: int32(i + 1)}.String(), OlIId: l.GetItem(),
			OlSupplyWId: new(l.GetWarehouse()), OlQuantity: new(l.GetQuantity()), OlAmount: new(amount.String()),
			OlDistInfo: new(stock.GetDistInfo()),
		})
		out.Lines = append(out.Lines, &pb.NewOrderResponse_Line{
			ItemName: item.GetIName(), Amount: amount.StringFixed(2), Stock: stock.GetQuantity(),
			Brand: stock.GetOriginal() && isOriginal(item.GetIData()),
		})
	}
	pb.NewOrderRows(tx).Create(&pb.NewOrderRow{Id: pb.NewOrderRowKey{WId: w, DId: d, OId: o}.String()})
	_, err1 = pb.Orders(tx).Create(out.GetOrder()).Get()
	warehouse, err2 := pb.Warehouses(tx).Read(pb.WarehouseKey{Id: w}).Get()
	net := sum.Sub(sum.Mul(customer.CDiscountDecimal()))
	out.Total = net.Add(net.Mul(warehouse.WTaxDecimal().Add(district.DTaxDecimal()))).StringFixed(2)
	return out, cmp.Or(err1, err2)
}

// Payment records a customer's payment (clause 2.5).
func (Service) Payment(tx txn.Tx, in *pb.PaymentRequest) (*pb.PaymentResponse, error) {
	w, d, cents := in.GetWarehouse(), in.GetDistrict(), in.GetCents()
	if cents < 100 || cents > 500_000 {
		return nil, txn.Errorf(errcode.InvalidArgument, "the payment is %d cents; it must be from 100 to 500000", cents)
	}
	c, err := findCustomer(tx, in.GetCustomer())
	if err != nil {
		return nil, err
	}
	paid := pb.Customers(tx).Pay(c, &pb.CustomerPayment{Cents: cents, Warehouse: w, District: d})
	district, err1 := pb.Districts(tx).Collect(pb.DistrictKey{WId: w, Id: d}, &pb.Amount{Cents: cents}).Get()
	customer, err2 := paid.Get()
	warehouse, err3 := pb.Warehouses(tx).Collect(pb.WarehouseKey{Id: w}, &pb.Amount{Cents: cents}).Get()
	if err := cmp.Or(err1, err2, err3); err != nil {
		return nil, err
	}
	history := &pb.History{
		Id: pb.HistoryKey{WId: w, Id: tx.NewKey()}.String(), HCId: c.Id, HCDId: c.DId, HCWId: c.WId, HDId: d,
		HDate: timestamppb.New(tx.Now()), HAmount: new(dollars(cents).StringFixed(2)),
		HData: new(warehouse.GetWName() + "    " + district.GetDName()),
	}
	pb.Histories(tx).Create(history)
	return &pb.PaymentResponse{Customer: customer, History: history}, nil
}

// Delivery delivers the oldest open order of each district of a warehouse (clause 2.7).
func (Service) Delivery(tx txn.Tx, in *pb.DeliveryRequest) (*pb.DeliveryResponse, error) {
	var oldest [Districts]txn.Future[[]pb.NewOrderRowKey]
	for i := range oldest {
		oldest[i] = pb.NewOrderRows(tx).ByDistrict(in.GetWarehouse(), int32(i+1)).Limit(1).Keys()
	}
	var shipped []txn.Future[*pb.Order]
	for _, f := range oldest {
		keys, err := f.Get()
		if err != nil {
			return nil, err
		}
		if len(keys) == 0 {
			continue // the district has no open order
		}
		k := keys[0]
		pb.NewOrderRows(tx).Delete(k)
		shipped = append(shipped, pb.Orders(tx).Ship(pb.OrderKey{WId: k.WId, DId: k.DId, Id: k.OId}, &pb.Carrier{Id: in.GetCarrier()}))
	}
	orders, err := txn.All(shipped)
	if err != nil {
		return nil, err
	}
	delivered := make([][]txn.Future[*pb.OrderLine], len(orders))
	for i, order := range orders {
		for _, k := range lineKeys(order) {
			delivered[i] = append(delivered[i], pb.OrderLines(tx).Deliver(k, &pb.Nothing{}))
		}
	}
	for i, order := range orders {
		lines, err := txn.All(delivered[i])
		if err != nil {
			return nil, err
		}
		k, sum := order.Key(), decimal.Zero
		for _, l := range lines {
			sum = sum.Add(l.OlAmountDecimal())
		}
		pb.Customers(tx).Bill(pb.CustomerKey{WId: k.WId, DId: k.DId, Id: order.GetOCId()}, &pb.Amount{Cents: sum.Shift(2).IntPart()})
	}
	return &pb.DeliveryResponse{Orders: orders}, nil
}

// OrderStatus returns a customer's latest order (clause 2.6).
func (Service) OrderStatus(tx txn.Tx, in *pb.CustomerSelector) (*pb.OrderStatusResponse, error) {
	c, err := findCustomer(tx, in)
	if err != nil {
		return nil, err
	}
	readCustomer := pb.Customers(tx).Read(c)
	order, err1 := pb.Orders(tx).ByCustomer(c.WId, c.DId, &c.Id).Reverse().First()
	customer, err2 := readCustomer.Get()
	if err := cmp.Or(err2, err1); err != nil {
		return nil, err
	}
	lines, err := readLines(tx, order)
	return &pb.OrderStatusResponse{Customer: customer, Order: order, Lines: lines}, err
}

// StockLevel counts the distinct items of a district's last 20 orders whose stock is low (clause 2.8).
func (Service) StockLevel(tx txn.Tx, in *pb.StockLevelRequest) (*pb.StockLevelResponse, error) {
	w, d := in.GetWarehouse(), in.GetDistrict()
	district, err := pb.Districts(tx).Read(pb.DistrictKey{WId: w, Id: d}).Get()
	if err != nil {
		return nil, err
	}
	var recent []txn.Future[*pb.Order]
	for o := max(district.GetDNextOId()-20, 1); o < district.GetDNextOId(); o++ {
		recent = append(recent, pb.Orders(tx).Read(pb.OrderKey{WId: w, DId: d, Id: o}))
	}
	orders, err := txn.All(recent)
	if err != nil {
		return nil, err
	}
	lines, err := readLines(tx, orders...)
	if err != nil {
		return nil, err
	}
	var counts []txn.Future[*pb.StockSummary]
	seen := map[int32]bool{}
	for _, l := range lines {
		if item := l.GetOlIId(); !seen[item] {
			seen[item], counts = true, append(counts, pb.Stocks(tx).Count(pb.StockKey{WId: w, IId: item}, &pb.Nothing{}))
		}
	}
	stocks, err := txn.All(counts)
	low := slices.DeleteFunc(stocks, func(s *pb.StockSummary) bool { return s.GetQuantity() >= in.GetThreshold() })
	return &pb.StockLevelResponse{LowStock: int32(len(low))}, err
}

// findCustomer returns the key of the selected customer (clause 2.5.2.2).
func findCustomer(tx txn.Tx, in *pb.CustomerSelector) (pb.CustomerKey, error) {
	w, d, name := in.GetWarehouse(), in.GetDistrict(), in.GetLastName()
	if name == "" {
		return pb.CustomerKey{WId: w, DId: d, Id: in.GetId()}, nil
	}
	keys, err := pb.Customers(tx).ByName(w, d, &name).Keys().Get()
	if len(keys) == 0 {
		return pb.CustomerKey{}, cmp.Or[error](err, txn.Errorf(errcode.NotFound, "district %d/%d has no customer named %q", w, d, name))
	}
	return keys[(len(keys)-1)/2], nil
}

func lineKeys(order *pb.Order) (keys []pb.OrderLineKey) {
	k := order.Key()
	for n := range order.GetOOlCnt() {
		keys = append(keys, pb.OrderLineKey{WId: k.WId, DId: k.DId, OId: k.Id, Number: n + 1})
	}
	return keys
}

func readLines(tx txn.Tx, orders ...*pb.Order) ([]*pb.OrderLine, error) {
	var lines []txn.Future[*pb.OrderLine]
	for _, order := range orders {
		for _, k := range lineKeys(order) {
			lines = append(lines, pb.OrderLines(tx).Read(k))
		}
	}
	return txn.All(lines)
}
