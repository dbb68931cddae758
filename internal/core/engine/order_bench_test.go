package engine_test

import (
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newOrders returns the TPC-C example with new orders of ten lines. Its rows have the sizes that the specification
// prescribes, and each district has 900 open orders. Few items and customers are used, so a short warm-up caches them.
func newOrders() *benchApp {
	random := rand.New(rand.NewPCG(1, 2))
	text := func(n int) *string { return new(strings.Repeat("x", n)) }
	open, pages := pb.NewNewOrderRow(nil).Indexes[0], map[string]proto.Message{}
	for i := range 2 * logic.Districts {
		openOrders(pages, open, strconv.Itoa(1+i%2)+"/"+strconv.Itoa(1+i/2))
	}
	return &benchApp{
		concerns: logic.Concerns(), functions: pb.NewTpcc(logic.Service{}).Functions,
		created: []string{
			pb.OrderConcern, pb.OrderLineConcern, pb.NewOrderRowConcern, pb.NewOrder(logic.Order{}).Indexes[0].Name,
			open.Name,
		},
		keys: map[string][]string{open.Name: slices.Collect(maps.Keys(pages))},
		row: func(name, key string) proto.Message {
			switch name {
			case pb.WarehouseConcern:
				return &pb.Warehouse{
					WId: key, WName: text(8), WStreet_1: text(15), WStreet_2: text(15), WCity: text(15),
					WTax: new("0.1000"), WYtd: new("300000.00"),
				}
			case pb.DistrictConcern:
				return &pb.District{
					Id: key, DName: text(8), DStreet_1: text(15), DStreet_2: text(15), DCity: text(15), DState: text(2), DZip: text(9),
					DTax: new("0.0500"), DYtd: new("30000.00"), DNextOId: new(int32(3001)),
				}
			case pb.CustomerConcern:
				return &pb.Customer{
					Id: key, CFirst: text(12), CMiddle: text(2), CLast: text(12), CStreet_1: text(15), CStreet_2: text(15), CCity: text(15),
					CPhone: text(16), CSince: timestamppb.Now(), CCredit: text(2), CDiscount: new("0.2500"),
					CBalance: new("-10.00"), CData: text(400),
				}
			case pb.ItemConcern:
				return &pb.Item{IId: key, IImId: new(int32(1)), IName: text(19), IPrice: new("20.05"), IData: text(38)}
			case pb.StockConcern:
				d := text(24)
				return &pb.Stock{
					Id: key, SQuantity: new(int32(50)), SYtd: new(int32(0)), SOrderCnt: new(int32(0)),
					SRemoteCnt: new(int32(0)), SData: text(38),
					SDist_01: d, SDist_02: d, SDist_03: d, SDist_04: d, SDist_05: d, SDist_06: d, SDist_07: d,
					SDist_08: d, SDist_09: d, SDist_10: d,
				}
			case open.Name:
				return pages[key]
			}
			return nil
		},
		request: func() txn.Step {
			in := &pb.NewOrderRequest{
				Warehouse: 1 + random.Int32N(2), District: 1 + random.Int32N(logic.Districts), Customer: 1 + random.Int32N(3),
			}
			for range 10 {
				in.Lines = append(in.Lines, &pb.NewOrderRequest_Line{
					Item: 1 + random.Int32N(100), Warehouse: in.GetWarehouse(), Quantity: 5,
				})
			}
			return pb.TpccNewOrder(in).Step
		},
	}
}

// openOrders adds the pages of a district's list.
func openOrders(pages map[string]proto.Message, index rkcyimpl.Index, district string) {
	for id := 2101; id <= 3000; id++ {
		row := &pb.NewOrderRow{Id: district + "/" + strconv.Itoa(id)}
		insert(pages, index, row, row.GetId())
	}
}

// insert adds an instance to the pages of an index.
func insert(pages map[string]proto.Message, index rkcyimpl.Index, instance proto.Message, key string) {
	value, order := datamodel.IndexPosition(&index, instance)
	written, err := indextree.List{Root: value, Read: func(key string) ([]byte, error) {
		page, _ := pages[key].(*rkcyv1.IndexPage)
		return page.GetEntries(), nil
	}}.Insert(indextree.Entry{Order: order, Key: []byte(key)})
	if err != nil {
		panic(err)
	}
	for _, p := range written {
		pages[p.Key] = &rkcyv1.IndexPage{Value: p.Key, Entries: p.Content}
	}
}

// BenchmarkNewOrder measures the work of one engine for a TPC-C new order. Run it with a fixed count, such as
// -benchtime 2000x, because nothing delivers the orders, so their lists grow.
func BenchmarkNewOrder(b *testing.B) {
	b.ReportAllocs()
	newOrders().run(b, 500, b.N, 1, b.ResetTimer)
}

// The limits include the application's own code, and the journal record.
func TestAllocationBudget(t *testing.T) {
	for name, c := range map[string]struct {
		app            *benchApp
		warmup, n      int
		objects, bytes uint64
	}{
		"trade":     {rpgTrades(0), 5000, 5000, 12, 5632},
		"seat map":  {seatMaps(), 5, 20, 200, 450 << 10},
		"new order": {newOrders(), 500, 500, 450, 60 << 10},
	} {
		var before, after runtime.MemStats
		c.app.run(t, c.warmup, c.n, 1, func() { runtime.ReadMemStats(&before) })
		runtime.ReadMemStats(&after)
		objects, bytes := (after.Mallocs-before.Mallocs)/uint64(c.n), (after.TotalAlloc-before.TotalAlloc)/uint64(c.n)
		t.Logf("a %s allocates %d objects and %d bytes", name, objects, bytes)
		if objects > c.objects || bytes > c.bytes {
			t.Errorf("a %s may allocate at most %d objects and %d bytes", name, c.objects, c.bytes)
		}
	}
}
