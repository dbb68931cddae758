package driver

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
)

// The numbers of items and of customers per transaction. Either makes about 700 rows.
const itemBatch, customerBatch = 700, 50

// Load creates the initial database of clause 4.3.3, in transactions of a few hundred rows. The tables must be empty.
func Load(ctx context.Context, client pb.TpccClient, scale *pb.Scale) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(4)
	for rows := range population(scale) {
		group.Go(func() error {
			_, err := client.Populate(ctx, rows)
			return err
		})
		if ctx.Err() != nil { // the call above fails, unless an earlier one has
			break
		}
	}
	if err := group.Wait(); err != nil {
		return fmt.Errorf("loading stopped; start again with empty tables and topics: %w", err)
	}
	return nil
}

// population returns the rows of an initial database, in batches.
func population(scale *pb.Scale) iter.Seq[*pb.Rows] {
	return func(yield func(*pb.Rows) bool) {
		for w := range scale.GetWarehouses() + 1 {
			for first := int32(1); first <= scale.GetItems(); first += itemBatch {
				if !yield(catalog(w, first, min(first+itemBatch-1, scale.GetItems()))) {
					return
				}
			}
			if w > 0 && (!yield(warehouse(scale, w)) || !customers(scale, w, yield)) {
				return
			}
		}
	}
}

// catalog returns the stock of warehouse w for a range of items or, if w is 0, the items themselves.
func catalog(w, first, last int32) *pb.Rows {
	rows := &pb.Rows{}
	info := func() *string { return letters(24, 24) }
	for i := first; i <= last; i++ {
		if w == 0 {
			rows.Items = append(rows.Items, &pb.Item{
				IId: pb.ItemKey{Id: i}.String(), IImId: new(between(1, 10_000)), IName: letters(14, 24),
				IPrice: fixed(between(100, 10_000), 2), IData: itemData(),
			})
			continue
		}
		rows.Stock = append(rows.Stock, &pb.Stock{
			Id: pb.StockKey{WId: w, IId: i}.String(), SQuantity: new(between(10, 100)), SData: itemData(),
			SDist_01: info(), SDist_02: info(), SDist_03: info(), SDist_04: info(), SDist_05: info(),
			SDist_06: info(), SDist_07: info(), SDist_08: info(), SDist_09: info(), SDist_10: info(),
			SYtd: new(int32(0)), SOrderCnt: new(int32(0)), SRemoteCnt: new(int32(0)),
		})
	}
	return rows
}

// firstPayment is the amount in dollars that each customer has paid initially.
const firstPayment = 10

// warehouse returns a warehouse and its districts.
func warehouse(scale *pb.Scale, w int32) *pb.Rows {
	paid := firstPayment * scale.GetCustomers()
	rows := &pb.Rows{Warehouses: []*pb.Warehouse{{
		WId: pb.WarehouseKey{Id: w}.String(), WName: letters(6, 10), WTax: fixed(between(0, 2000), 4), WYtd: fixed(logic.Districts*paid, 0),
		WStreet_1: letters(10, 20), WStreet_2: letters(10, 20), WCity: letters(10, 20), WState: letters(2, 2), WZip: zip(),
	}}}
	for d := int32(1); d <= logic.Districts; d++ {
		rows.Districts = append(rows.Districts, &pb.District{
			Id: pb.DistrictKey{WId: w, Id: d}.String(), DName: letters(6, 10), DTax: fixed(between(0, 2000), 4), DYtd: fixed(paid, 0),
			DStreet_1: letters(10, 20), DStreet_2: letters(10, 20), DCity: letters(10, 20), DState: letters(2, 2), DZip: zip(),
			DNextOId: new(scale.GetCustomers() + 1),
		})
	}
	return rows
}

// customers yields the customers of a warehouse, with one payment and one order each. It reports whether to continue.
// Consecutive batches belong to different districts, so that they do not contend for an index.
func customers(scale *pb.Scale, w int32, yield func(*pb.Rows) bool) bool {
	n := scale.GetCustomers()
	var orderNumbers [logic.Districts][]int
	for i := range orderNumbers {
		orderNumbers[i] = rand.Perm(int(n)) //nolint:gosec // benchmark data is not secret
	}
	for first := int32(1); first <= n; first += customerBatch {
		for d := int32(1); d <= logic.Districts; d++ {
			rows := &pb.Rows{}
			for c := first; c <= min(first+customerBatch-1, n); c++ {
				addCustomer(rows, pb.CustomerKey{WId: w, DId: d, Id: c})
				addOrder(rows, scale, pb.OrderKey{WId: w, DId: d, Id: int32(orderNumbers[d-1][c-1] + 1)}, c)
			}
			if !yield(rows) {
				return false
			}
		}
	}
	return true
}

func addCustomer(rows *pb.Rows, k pb.CustomerKey) {
	name, credit := k.Id-1, "GC"
	if name >= names {
		name = skewed(255, loadNameShift, 0, names-1)
	}
	if chance(10) {
		credit = "BC"
	}
	rows.Customers = append(rows.Customers, &pb.Customer{
		Id: k.String(), CFirst: letters(8, 16), CMiddle: new("OE"), CLast: new(lastName(name)),
		CStreet_1: letters(10, 20), CStreet_2: letters(10, 20), CCity: letters(10, 20), CState: letters(2, 2),
		CZip: zip(), CPhone: text('0', '9', 16, 16),
		CSince: timestamppb.Now(), CCredit: &credit, CCreditLim: fixed(50_000, 0), CDiscount: fixed(between(0, 5000), 4),
		CBalance: fixed(-firstPayment, 0), CYtdPayment: fixed(firstPayment, 0), CPaymentCnt: new(int32(1)),
		CDeliveryCnt: new(int32(0)), CData: letters(300, 500),
	})
	rows.History = append(rows.History, &pb.History{
		HCId: k.Id, HCDId: k.DId, HCWId: k.WId, HDId: k.DId, HDate: timestamppb.Now(), HAmount: fixed(firstPayment, 0),
		HData: letters(12, 24),
	})
}

// addOrder adds an order with its lines. The last 30% of a district's orders are open.
func addOrder(rows *pb.Rows, scale *pb.Scale, k pb.OrderKey, customer int32) {
	order := &pb.Order{Id: k.String(), OCId: &customer, OEntryD: timestamppb.Now(), OOlCnt: new(between(5, 15)), OAllLocal: new(int32(1))}
	rows.Orders = append(rows.Orders, order)
	open := k.Id > scale.GetCustomers()*7/10
	if open {
		rows.NewOrders = append(rows.NewOrders, &pb.NewOrderRow{Id: pb.NewOrderRowKey{WId: k.WId, DId: k.DId, OId: k.Id}.String()})
	} else {
		order.OCarrierId = new(between(1, 10))
	}
	for n := range order.GetOOlCnt() {
		line := &pb.OrderLine{
			Id:    pb.OrderLineKey{WId: k.WId, DId: k.DId, OId: k.Id, Number: n + 1}.String(),
			OlIId: between(1, scale.GetItems()), OlSupplyWId: &k.WId,
			OlQuantity: new(int32(5)), OlAmount: fixed(0, 0), OlDeliveryD: order.GetOEntryD(), OlDistInfo: letters(24, 24),
		}
		if open {
			line.OlAmount, line.OlDeliveryD = fixed(between(1, 999_999), 2), nil
		}
		rows.OrderLines = append(rows.OrderLines, line)
	}
}
