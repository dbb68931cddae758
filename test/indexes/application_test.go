package indexes

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// book creates a shipment, and returns the number of the customer's earlier shipments. It fails if its second scan
// differs from the first by anything but the new shipment.
func book() txn.Function {
	return txn.NewFunction("book", func(tx txn.Tx, in *indexed.Shipment) (*wrapperspb.Int64Value, error) {
		shipments := indexed.Shipments(tx)
		own := shipments.ByCustomer(in.Key().WId, in.GetCustomer())
		before, err := own.Keys().Get()
		if err != nil {
			return nil, err
		}
		shipments.Create(in)
		after, err := own.Keys().Get()
		if err != nil {
			return nil, err
		}
		if len(after) != len(before)+1 || !slices.Contains(after, in.Key()) {
			return nil, txn.Errorf(errcode.Internal, "the list went from %v to %v", before, after)
		}
		return wrapperspb.Int64(int64(len(before))), nil
	})
}

// send gives the first unsent shipment of a warehouse to carrier 0, and returns it.
func send() txn.Function {
	return txn.NewFunction("send", func(tx txn.Tx, warehouse *wrapperspb.Int32Value) (*indexed.Shipment, error) {
		first, err := indexed.Shipments(tx).Unsent(warehouse.GetValue()).First()
		if txn.CodeOf(err) == errcode.NotFound {
			return nil, txn.Errorf(errcode.FailedPrecondition, "warehouse %d has nothing to send", warehouse.GetValue())
		}
		if err != nil {
			return nil, err
		}
		return indexed.Shipments(tx).Update(&indexed.Shipment{Id: first.GetId(), Carrier: new(int32(0))}, "carrier").Get()
	})
}

// ofCustomer returns the keys of the shipments that have the warehouse and the customer of its request.
func ofCustomer() txn.Function {
	return txn.NewFunction("ofCustomer", func(tx txn.Tx, in *indexed.Shipment) (*rkcyv1.IndexKeys, error) {
		keys, err := indexed.Shipments(tx).ByCustomer(in.Key().WId, in.GetCustomer()).Keys().Get()
		return &rkcyv1.IndexKeys{Keys: texts(keys)}, err
	})
}

// bookBetweenTickets creates a shipment and scans for it, between calls that it makes on tickets.
func bookBetweenTickets() txn.Function {
	return txn.NewFunction("bookBetweenTickets", func(tx txn.Tx, in *indexed.Shipment) (*rkcyv1.IndexKeys, error) {
		tickets, shipments := indexed.Tickets(tx), indexed.Shipments(tx)
		if _, err := tickets.Create(&indexed.Ticket{Id: "first"}).Get(); err != nil {
			return nil, err
		}
		shipments.Create(in)
		keys, err := shipments.ByCustomer(in.Key().WId, in.GetCustomer()).Keys().Get()
		if err != nil {
			return nil, err
		}
		if _, err := tickets.Create(&indexed.Ticket{Id: "second"}).Get(); err != nil {
			return nil, err
		}
		tickets.Create(&indexed.Ticket{Id: "third"})
		return &rkcyv1.IndexKeys{Keys: texts(keys)}, nil
	})
}

func texts(keys []indexed.ShipmentKey) (out []string) {
	for _, k := range keys {
		out = append(out, k.String())
	}
	return out
}

// depotApplication returns the application. Its migration creates the tables, and then runs the given statements.
func depotApplication(statements ...string) platform.Application {
	app := platform.Application{
		Name:      "depot",
		Concerns:  []rkcyimpl.Concern{indexed.NewShipment(nil), indexed.NewTicket(nil)},
		Functions: []txn.Function{book(), send(), ofCustomer(), bookBetweenTickets()},
	}
	sql := "-- +goose Up\nCREATE TABLE shipment (s_w_id integer, s_id bigint, customer character(8) NOT NULL, " +
		"carrier integer, total numeric NOT NULL DEFAULT 0, PRIMARY KEY (s_w_id, s_id));\n"
	for _, m := range node.Application(app).Mappings() {
		if !m.Existing {
			sql += pg.Schema(m)
		}
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte(sql + strings.Join(statements, ";\n") + ";\n")}}
	return app
}

// newDepot publishes an application that has the Concerns of depotApplication.
func newDepot(t *testing.T, app platform.Application) *nodetest.Platform {
	t.Helper()
	return nodetest.NewPlatform(t, app, nodetest.Partitioned("shipment", 2), nodetest.Partitioned("ticket", 1))
}

// shipment returns a shipment of warehouse 1.
func shipment(id int64, customer string) *indexed.Shipment {
	return &indexed.Shipment{Id: indexed.ShipmentKey{WId: 1, Id: id}.String(), Customer: customer}
}

func list(ctx context.Context, runner txn.Runner, customer string) ([]string, error) {
	out, err := txn.Do(ctx, runner, txn.Invoke[*rkcyv1.IndexKeys](ofCustomer(), shipment(0, customer)))
	return out.GetKeys(), err
}

// wantList checks the ids of a customer's shipments. It waits while the index is unavailable.
func wantList(t *testing.T, runner txn.Runner, customer string, ids ...int64) {
	t.Helper()
	var got, want []string
	for _, id := range ids {
		want = append(want, shipment(id, "").GetId())
	}
	awaitActive(t, func() (err error) {
		got, err = list(t.Context(), runner, customer)
		return err
	})
	if !slices.Equal(got, want) {
		t.Errorf("the shipments of %q are %v, want %v", customer, got, want)
	}
}

// awaitActive repeats a transaction while it is refused because an index is still being built, or has not been closed.
func awaitActive(t *testing.T, try func() error) {
	t.Helper()
	testkit.RetryOn(t, `the index \S+ is (not active|being built)|until that index is closed`, try)
}
