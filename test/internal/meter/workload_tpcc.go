package meter

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	tpccv1 "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Few rows are used, so that a short warm-up caches them all.
const (
	warehouses           = 2
	customersPerDistrict = 3
	items                = 100
)

// Each district begins with these open orders, as the specification prescribes.
const firstOpenOrder, lastOpenOrder = 2101, 3000

// newOrders returns the TPC-C example with new orders of ten lines.
func newOrders() *Workload {
	open := tpccv1.NewNewOrderRow(nil).Indexes[0]
	pages := openOrders(open)
	return &Workload{
		Concerns:  logic.Concerns(),
		Functions: tpccv1.NewTpcc(logic.Service{}).Functions,
		Stored: func(concern, key string) []byte {
			if entries, ok := pages[key]; ok && concern == open.Name {
				return encode(&rkcyv1.IndexPage{Value: key, Entries: entries})
			}
			if row := tpccRow(concern, key); row != nil {
				return encode(row)
			}
			return nil
		},
		Filtered: map[string][]string{
			tpccv1.OrderConcern:       nil,
			tpccv1.OrderLineConcern:   nil,
			tpccv1.NewOrderRowConcern: nil,
			open.Name:                 slices.Collect(maps.Keys(pages)),

			tpccv1.NewOrder(logic.Order{}).Indexes[0].Name: nil,
		},
		Next:      orderRequests(),
		BatchSize: 8,
	}
}

func orderRequests() func() Request {
	random := newRandom()
	var made int32
	return func() Request {
		in := &tpccv1.NewOrderRequest{
			Warehouse: 1 + random.Int32N(warehouses),
			District:  1 + random.Int32N(logic.Districts),
			Customer:  1 + random.Int32N(customersPerDistrict),
		}
		made++
		if made <= warehouses*logic.Districts*customersPerDistrict { // the warm-up caches every customer
			in.Warehouse = 1 + made%warehouses
			in.District = 1 + made/warehouses%logic.Districts
			in.Customer = 1 + made/(warehouses*logic.Districts)%customersPerDistrict
		}
		for range 10 {
			in.Lines = append(in.Lines, &tpccv1.NewOrderRequest_Line{
				Item: 1 + random.Int32N(items), Warehouse: in.GetWarehouse(), Quantity: 5,
			})
		}
		return Request{Step: tpccv1.TpccNewOrder(in).Step}
	}
}

// tpccRow returns a row of the tables that an order reads, with the sizes that the specification prescribes. The other
// tables are empty.
func tpccRow(concern, key string) proto.Message {
	text := func(n int) *string { return new(strings.Repeat("x", n)) }
	switch concern {
	case tpccv1.WarehouseConcern:
		return &tpccv1.Warehouse{
			WId: key, WName: text(8), WStreet_1: text(15), WStreet_2: text(15), WCity: text(15),
			WTax: new("0.1000"), WYtd: new("300000.00"),
		}
	case tpccv1.DistrictConcern:
		return &tpccv1.District{
			Id: key, DName: text(8), DStreet_1: text(15), DStreet_2: text(15), DCity: text(15),
			DState: text(2), DZip: text(9),
			DTax: new("0.0500"), DYtd: new("30000.00"), DNextOId: new(int32(lastOpenOrder + 1)),
		}
	case tpccv1.CustomerConcern:
		return &tpccv1.Customer{
			Id: key, CFirst: text(12), CMiddle: text(2), CLast: text(12),
			CStreet_1: text(15), CStreet_2: text(15), CCity: text(15), CPhone: text(16),
			CSince:  &timestamppb.Timestamp{Seconds: 1_700_000_000},
			CCredit: text(2), CDiscount: new("0.2500"), CBalance: new("-10.00"), CData: text(400),
		}
	case tpccv1.ItemConcern:
		return &tpccv1.Item{IId: key, IImId: new(int32(1)), IName: text(19), IPrice: new("20.05"), IData: text(38)}
	case tpccv1.StockConcern:
		info := text(24)
		return &tpccv1.Stock{
			Id: key, SQuantity: new(int32(50)), SYtd: new(int32(0)), SOrderCnt: new(int32(0)),
			SRemoteCnt: new(int32(0)), SData: text(38),
			SDist_01: info, SDist_02: info, SDist_03: info, SDist_04: info, SDist_05: info,
			SDist_06: info, SDist_07: info, SDist_08: info, SDist_09: info, SDist_10: info,
		}
	}
	return nil
}

// openOrders returns the entries of each page of the index of open orders, by the page's key.
func openOrders(index rkcyimpl.Index) map[string][]byte {
	pages := map[string][]byte{}
	read := func(key string) ([]byte, error) { return pages[key], nil }
	for n := range warehouses * logic.Districts {
		for id := firstOpenOrder; id <= lastOpenOrder; id++ {
			row := &tpccv1.NewOrderRow{Id: fmt.Sprintf("%d/%d/%d", 1+n%warehouses, 1+n/warehouses, id)}
			root, order := datamodel.IndexPosition(&index, row)
			list := indextree.List{Root: root, Read: read}
			written, err := list.Insert(indextree.Entry{Order: order, Key: []byte(row.GetId())})
			if err != nil {
				panic(fmt.Sprintf("meter: cannot build the index of open orders: %v", err))
			}
			for _, page := range written {
				pages[page.Key] = page.Content
			}
		}
	}
	return pages
}
