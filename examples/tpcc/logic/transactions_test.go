package logic_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// newRunner returns a runner with warehouse 1, its ten districts, four customers in each, and two items, which
// warehouse 2 also stocks. There are no orders.
func newRunner(t *testing.T) *concerntest.Runner {
	t.Helper()
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: logic.Concerns(), Functions: pb.NewTpcc(logic.Service{}).Functions})
	r.Put(
		&pb.Warehouse{WId: "1", WName: new("Leeds"), WTax: new("0.1000"), WYtd: new("0.10")},
		&pb.Item{IId: "1", IName: new("pen"), IPrice: new("1.10"), IData: new("an ORIGINAL pen")},
		&pb.Item{IId: "2", IName: new("ink"), IPrice: new("20.05")},
		&pb.Stock{Id: "1/1", SQuantity: new(int32(50)), SDist_03: new("shelf 3"), SData: new("ORIGINAL")},
		&pb.Stock{Id: "1/2", SQuantity: new(int32(14))},
		&pb.Stock{Id: "2/2", SQuantity: new(int32(11))},
	)
	for d := int32(1); d <= logic.Districts; d++ {
		r.Put(&pb.District{Id: pb.DistrictKey{WId: 1, Id: d}.String(), DName: new("North"), DTax: new("0.0500"), DNextOId: new(int32(9))})
		for i, first := range []string{"Dora", "Cleo", "Anna", "Bert"} {
			r.Put(&pb.Customer{
				Id: pb.CustomerKey{WId: 1, DId: d, Id: int32(i + 1)}.String(), CFirst: &first, CLast: new("ABLE"), CDiscount: new("0.2500"),
				CCredit: new([]string{"BC", "GC"}[min(i, 1)]), CData: new(strings.Repeat("x", 500)),
			})
		}
	}
	return r
}

func do[R proto.Message](t *testing.T, r txn.Runner, step txn.TypedStep[R]) R {
	t.Helper()
	out, err := txn.Do(t.Context(), r, step)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// expect compares the values, separated by spaces, with want.
func expect(t *testing.T, want string, values ...any) {
	t.Helper()
	if got := strings.TrimSpace(fmt.Sprintln(values...)); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// order returns the step that enters an order. Each line is an item, its warehouse and a quantity.
func order(district, customer int32, lines ...[3]int32) txn.TypedStep[*pb.NewOrderResponse] {
	in := &pb.NewOrderRequest{Warehouse: 1, District: district, Customer: customer}
	for _, l := range lines {
		in.Lines = append(in.Lines, &pb.NewOrderRequest_Line{Item: l[0], Warehouse: l[1], Quantity: l[2]})
	}
	return pb.TpccNewOrder(in)
}

func TestNewOrderPricesLinesAndTakesStock(t *testing.T) {
	r := newRunner(t)
	out := do(t, r, order(3, 2, [3]int32{1, 1, 3}, [3]int32{2, 2, 2}, [3]int32{1, 1, 1}))
	expect(t, "1/3/9 0 38.38", out.GetOrder().GetId(), out.GetOrder().GetOAllLocal(), out.GetTotal()) // 44.50 * 0.75 * 1.15
	first, second := out.GetLines()[0], out.GetLines()[1]
	expect(t, "pen 3.30 47 true", first.GetItemName(), first.GetAmount(), first.GetStock(), first.GetBrand())
	expect(t, "ink 40.10 100 false", second.GetItemName(), second.GetAmount(), second.GetStock(), second.GetBrand())

	local, remote := do(t, r, pb.StockRead(pb.StockKey{WId: 1, IId: 1})), do(t, r, pb.StockRead(pb.StockKey{WId: 2, IId: 2}))
	expect(t, "46 4 2 0", local.GetSQuantity(), local.GetSYtd(), local.GetSOrderCnt(), local.GetSRemoteCnt())
	expect(t, "100 2 1 1", remote.GetSQuantity(), remote.GetSYtd(), remote.GetSOrderCnt(), remote.GetSRemoteCnt())
	line := do(t, r, pb.OrderLineRead(pb.OrderLineKey{WId: 1, DId: 3, OId: 9, Number: 1}))
	expect(t, "3.30 shelf 3", line.GetOlAmount(), line.GetOlDistInfo())
	do(t, r, pb.NewOrderRowRead(pb.NewOrderRowKey{WId: 1, DId: 3, OId: 9}))

	next := do(t, r, order(3, 2, [3]int32{1, 1, 1})).GetOrder()
	expect(t, "1/3/10 1", next.GetId(), next.GetOAllLocal())
}

func TestRejectedRequestsChangeNothing(t *testing.T) {
	pay := func(cents int64, name string) txn.Step {
		return pb.TpccPayment(&pb.PaymentRequest{
			Warehouse: 1, District: 1, Cents: cents, Customer: &pb.CustomerSelector{Warehouse: 1, District: 1, LastName: name},
		}).Step
	}
	for name, c := range map[string]struct {
		step txn.Step
		code errcode.Code
	}{
		"unknown item":      {order(1, 1, [3]int32{1, 1, 1}, [3]int32{3, 1, 1}).Step, errcode.NotFound},
		"unknown customer":  {order(1, 5, [3]int32{1, 1, 1}).Step, errcode.NotFound},
		"no lines":          {order(1, 1).Step, errcode.InvalidArgument},
		"negative quantity": {order(1, 1, [3]int32{1, 1, -1}).Step, errcode.InvalidArgument},
		"unknown name":      {pay(100, "BAR"), errcode.NotFound},
		"negative payment":  {pay(-100, "ABLE"), errcode.InvalidArgument},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRunner(t)
			if _, err := r.Run(t.Context(), c.step); txn.CodeOf(err) != c.code {
				t.Errorf("got %v, want %v", err, c.code)
			}
			if changes := r.Changes(); len(changes) > 0 {
				t.Errorf("changed %v", changes)
			}
		})
	}
}

func TestPaymentByNameSelectsMiddleCustomer(t *testing.T) {
	r := newRunner(t)
	out := do(t, r, pb.TpccPayment(&pb.PaymentRequest{
		Warehouse: 1, District: 2, Cents: 120, Customer: &pb.CustomerSelector{Warehouse: 1, District: 7, LastName: "ABLE"},
	}))
	c := do(t, r, pb.CustomerRead(out.GetCustomer().Key()))
	expect(t, "1/7/4 Bert -1.20 1.20 1 x", c.GetId(), c.GetCFirst(), c.GetCBalance(), c.GetCYtdPayment(),
		c.GetCPaymentCnt(), c.GetCData()[:1])
	expect(t, "1.30 1.20", do(t, r, pb.WarehouseRead(pb.WarehouseKey{Id: 1})).GetWYtd(),
		do(t, r, pb.DistrictRead(pb.DistrictKey{WId: 1, Id: 2})).GetDYtd())
	h := do(t, r, pb.HistoryRead(out.GetHistory().Key()))
	expect(t, "4 7 2 1.20 Leeds    North", h.GetHCId(), h.GetHCDId(), h.GetHDId(), h.GetHAmount(), h.GetHData())
}

func TestPaymentWithBadCreditIsNoted(t *testing.T) {
	data := do(t, newRunner(t), pb.TpccPayment(&pb.PaymentRequest{
		Warehouse: 1, District: 2, Cents: 500, Customer: &pb.CustomerSelector{Warehouse: 1, District: 7, Id: 1},
	})).GetCustomer().GetCData()
	expect(t, "500 1 7 1 2 1 5.00|", len(data), strings.TrimRight(data, "x"))
}

func TestDeliveryShipsOldestOrderOfEachDistrict(t *testing.T) {
	r := newRunner(t)
	var want []string
	for d := int32(1); d <= logic.Districts; d++ {
		want = append(want, do(t, r, order(d, 1, [3]int32{1, 1, d}, [3]int32{2, 1, 1})).GetOrder().GetId())
	}
	do(t, r, order(4, 2, [3]int32{1, 1, 1})) // order 10, which sorts before 9 as text
	for _, want := range [][]string{want, {"1/4/10"}, nil} {
		var got []string
		for _, o := range do(t, r, pb.TpccDelivery(&pb.DeliveryRequest{Warehouse: 1, Carrier: 7})).GetOrders() {
			got = append(got, o.GetId())
		}
		if !slices.Equal(got, want) {
			t.Errorf("delivered %q, want %q", got, want)
		}
	}
	c := do(t, r, pb.CustomerRead(pb.CustomerKey{WId: 1, DId: 4, Id: 1}))
	expect(t, "24.45 1", c.GetCBalance(), c.GetCDeliveryCnt())
	expect(t, "7 true 0", do(t, r, pb.OrderRead(pb.OrderKey{WId: 1, DId: 4, Id: 9})).GetOCarrierId(),
		do(t, r, pb.OrderLineRead(pb.OrderLineKey{WId: 1, DId: 4, OId: 9, Number: 2})).GetOlDeliveryD() != nil,
		len(r.Instances(pb.NewOrderRowConcern)))
}

func TestOrderStatusReturnsLatestOrder(t *testing.T) {
	r := newRunner(t)
	do(t, r, order(1, 4, [3]int32{1, 1, 1}))
	do(t, r, order(1, 4, [3]int32{2, 1, 1}, [3]int32{1, 1, 2}))
	do(t, r, order(1, 3, [3]int32{1, 1, 1}))
	out := do(t, r, pb.TpccOrderStatus(&pb.CustomerSelector{Warehouse: 1, District: 1, LastName: "ABLE"}))
	expect(t, "Bert 1/1/10 2 2.20", out.GetCustomer().GetCFirst(), out.GetOrder().GetId(), len(out.GetLines()),
		out.GetLines()[1].GetOlAmount())
}

func TestStockLevelCountsDistinctItemsOfLast20Orders(t *testing.T) {
	r := newRunner(t)
	r.Put(&pb.District{Id: "1/1", DNextOId: new(int32(1))})
	low := func(threshold int32) int32 {
		return do(t, r, pb.TpccStockLevel(&pb.StockLevelRequest{Warehouse: 1, District: 1, Threshold: threshold})).GetLowStock()
	}
	do(t, r, order(1, 1, [3]int32{2, 1, 1})) // leaves 13
	for range 19 {
		do(t, r, order(1, 1, [3]int32{1, 1, 1})) // leaves 31 in the end
	}
	expect(t, "0 1 2", low(13), low(14), low(32))
	do(t, r, order(1, 1, [3]int32{1, 1, 1}))
	expect(t, "0 1", low(14), low(32))
}

func TestFunctionStartsNearItsWarehouse(t *testing.T) {
	if got := pb.TpccNewOrder(&pb.NewOrderRequest{Warehouse: 7}).PartitionKey; got != "7" {
		t.Errorf("the partition key is %q, want 7", got)
	}
}
