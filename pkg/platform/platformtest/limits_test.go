package platformtest_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/event"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// noisyBills publishes an event for each payment. The event has one byte per cent paid.
type noisyBills struct{}

func (noisyBills) Pay(ctx concern.Context, b *event.Bill, in *event.Payment) (*event.Bill, error) {
	b.Paid++
	ctx.Publish(&event.BillPaid{BillId: strings.Repeat("x", int(in.GetCents()))})
	return b, nil
}

func (noisyBills) Show(_ concern.Context, b *event.Bill, _ *event.Payment) (*event.Bill, error) {
	return b, nil
}

func TestTransactionWithTooManyEventsIsRejected(t *testing.T) {
	if testing.Short() {
		t.Skip("writes more than 100 MiB")
	}
	tables, err := os.ReadFile("../../../internal/tool/codegen/testdata/golden/event/event.rkcy.sql")
	must(t, err)
	p := platformtest.Start(t, platformtest.Config{Processors: 2, ActiveProcessors: 2, Application: platform.Application{
		Name: "billing", Concerns: []platform.Concern{event.NewBill(noisyBills{})},
		Migrations: fstest.MapFS{"00001_tables.sql": {Data: append([]byte("-- +goose Up\n"), tables...)}},
	}})
	const all, legal = 150, 30
	_, err = p.Run(within(t), forKeys(all, func(key string) txn.TypedStep[*event.Bill] { return event.BillCreate(&event.Bill{Id: key}) }))
	must(t, err)
	pay := func(n int) error {
		_, err := p.Run(within(t), forKeys(n, func(key string) txn.TypedStep[*event.Bill] {
			return event.BillPay(key, &event.Payment{Cents: 950 << 10})
		}))
		return err
	}
	if err := pay(all); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("got %v, want INVALID_ARGUMENT", err)
	}
	must(t, pay(legal))
	// The commit markers are applied over several batches, and Sum would not wait for them. Read
	// each bill instead, because a read blocks until the bill's lock is released.
	for i := range legal {
		if bill, err := txn.Do(within(t), p, event.BillRead(fmt.Sprint(i))); err != nil || bill.GetPaid() != 1 {
			t.Errorf("bill %d: %v, %v", i, bill, err)
		}
	}
	if paid := platformtest.Sum(p, event.BillConcern, (*event.Bill).GetPaid); paid != legal {
		t.Errorf("%d payments took effect, want %d", paid, legal)
	}
}

func TestSubmitOutlastsDatabaseOutage(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 1})
	p.StopStorage()
	p.Processors[0].Stop() // the next processor cannot learn which accounts exist
	p.StartProcessor()
	ctx, err := txn.WithIdempotency(within(t), "open", nil)
	must(t, err)
	_, err = txn.Submit(ctx, p, account.AccountCreate(&account.Account{Id: "late"}))
	must(t, err)
	for ctx := within(t); len(p.Waiting()) == 0; time.Sleep(50 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatal("the transaction does not wait for a retry")
		}
	}
	p.StartStorage()
	for ctx := within(t); ; time.Sleep(50 * time.Millisecond) {
		_, err := txn.Do(ctx, p, account.AccountRead("late"))
		if txn.CodeOf(err) != errcode.NotFound {
			must(t, err)
			return
		}
	}
}
