package concern_test

import (
	"context"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/event"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/saga"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// quiet stands in for the *testing.T of a test.
type quiet struct{ testing.TB }

func (quiet) Helper() {}

// newRunner returns an in-memory platform with one Concern.
func newRunner(d platform.Concern, functions ...txn.Function) *concerntest.Runner {
	return concerntest.NewRunner(quiet{}, concerntest.Config{Concerns: []platform.Concern{d}, Functions: functions})
}

// teller has the handlers of the Concern "account".
type teller struct{}

func (teller) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (teller) Debit(ctx concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance -= in.GetValue()
	if a.Balance < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s would be overdrawn", ctx.Key())
	}
	return a, nil
}

// A handler that returns an error changes nothing, even if it has modified its instance.
func Example() {
	ctx, runner := context.Background(), newRunner(account.NewAccount(teller{}))
	runner.Put(&account.Account{Id: "alice", Balance: 10})

	for _, amount := range []int64{7, 7, 3} {
		alice, err := txn.Do(ctx, runner, account.AccountDebit("alice", &account.Amount{Value: amount}))
		if err != nil {
			fmt.Println(txn.AsError(err).Message)
			continue
		}
		fmt.Println(alice.GetBalance(), "left")
	}
	// Output:
	// 3 left
	// alice would be overdrawn
	// 0 left
}

// cashier has the handlers of the Concern "bill".
type cashier struct{ event.BillHandler }

func (cashier) Pay(ctx concern.Context, b *event.Bill, in *event.Payment) (*event.Bill, error) {
	b.Paid += in.GetCents()
	if b.Paid >= b.Cents {
		ctx.Publish(&event.BillPaid{BillId: ctx.Key(), Cents: b.Paid})
	}
	return b, nil
}

// A handler publishes an event, which other programs receive if the transaction commits.
func ExampleContext_Publish() {
	runner := newRunner(event.NewBill(cashier{}))
	runner.Put(&event.Bill{Id: "b1", Cents: 500})

	if _, err := txn.Do(context.Background(), runner, event.BillPay("b1", &event.Payment{Cents: 500})); err != nil {
		fmt.Println(err)
	}
	fmt.Print(concerntest.Text(runner.Changes()[0].Events[0]))
	// Output:
	// {
	//   "bill_id": "b1",
	//   "cents": "500"
	// }
}

// buyer has the handlers of the Concern "stock".
type buyer struct{ saga.StockHandler }

// Buy calls a supplier, whose service is down at first. A real handler would send it call.IdempotencyKey().
func (buyer) Buy(call concern.Call, _ *saga.Stock, in *saga.Order) (*saga.Reservation, error) {
	fmt.Println("attempt", call.Attempt(), "to buy", in.GetPieces())
	if call.Attempt() == 1 {
		return nil, txn.Errorf(errcode.Unavailable, "the supplier does not respond")
	}
	return &saga.Reservation{Code: "R-17"}, nil
}

// An external call is retried until it returns a result or a permanent error. Only a saga can make it.
func ExampleCall() {
	restock := txn.NewSaga("Restock", func(s txn.Saga, in *saga.Order) (*saga.Reservation, error) {
		return saga.Stocks(s).Buy("nails", in).Get()
	})
	runner := newRunner(saga.NewStock(buyer{}), restock)
	runner.Put(&saga.Stock{Id: "nails"})

	step := txn.Invoke[*saga.Reservation](restock, &saga.Order{Pieces: 40})
	reservation, err := txn.Do(context.Background(), runner, step)
	fmt.Println(reservation.GetCode(), err)
	// Output:
	// attempt 1 to buy 40
	// attempt 2 to buy 40
	// R-17 <nil>
}

// A function reads part of an index. The Concern "shipment" declares this one:
//
//	index: {name: "by_carrier", by: ["carrier"], order: ["total desc"]}
func ExampleRange() {
	second := txn.NewFunction("SecondLargest", func(tx txn.Tx, like *indexed.Shipment) (*indexed.Shipment, error) {
		return indexed.Shipments(tx).ByCarrier(like.Carrier).AtMost(like.GetTotal()).Skip(1).First()
	})
	runner, carrier := newRunner(indexed.NewShipment(nil), second), proto.Int32(7)
	for i, total := range []string{"20", "900", "45", "80"} {
		key := indexed.ShipmentKey{WId: 1, Id: int64(i)}
		runner.Put(&indexed.Shipment{Id: key.String(), Customer: "customer", Carrier: carrier, Total: total})
	}

	step := txn.Invoke[*indexed.Shipment](second, &indexed.Shipment{Carrier: carrier, Total: "100"})
	found, err := txn.Do(context.Background(), runner, step)
	fmt.Println(found.GetTotal(), err)
	// Output: 45 <nil>
}

func ExampleNormalize() {
	fmt.Println(concern.Normalize("  Zoe   SMITH "))
	// Output: zoe smith
}
