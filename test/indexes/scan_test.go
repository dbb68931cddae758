package indexes

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

func upTo(n int64) (out []int64) {
	for i := range n {
		out = append(out, i)
	}
	return out
}

// In a serial order, every booking counts a different number of earlier ones, and every shipment is sent once. The
// lists survive the loss of their processors, and are read from memory while the database is down.
func TestScansSeeNoPhantoms(t *testing.T) {
	const n = 60
	p := platformtest.Start(t, platformtest.Config{
		Application: depotApplication(), Processors: 2, ActiveProcessors: 2, DSN: platformtest.Database(t),
	})
	counts := nodetest.Concurrently(t, n, func(i int64) (int64, error) {
		count, err := txn.Do(t.Context(), p, txn.Invoke[*wrapperspb.Int64Value](book(), shipment(i, "ann")))
		return count.GetValue(), err
	})
	if !slices.Equal(counts, upTo(n)) {
		t.Errorf("the bookings counted %v", counts)
	}
	sendNext := func(int64) (int64, error) {
		sent, err := txn.Do(t.Context(), p, txn.Invoke[*indexed.Shipment](send(), wrapperspb.Int32(1)))
		if err != nil {
			return 0, err
		}
		return sent.Key().Id, nil
	}
	// The last ones fit in the last page of the carrier's list. Without a write guard, a new page would need the database.
	const withoutDatabase = 8
	sent := nodetest.Concurrently(t, n-withoutDatabase, sendNext)
	p.StopStorage()
	if sent = append(sent, nodetest.Concurrently(t, withoutDatabase, sendNext)...); !slices.Equal(sent, upTo(n)) {
		t.Errorf("the shipments that were sent are %v", sent)
	}
	if _, err := sendNext(0); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("the first key of an empty list: %v", err)
	}
	if keys, err := list(t.Context(), p, "ann"); len(keys) != n || err != nil {
		t.Errorf("a cached list has %d keys while the database is down: %v", len(keys), err)
	}
	// The table has no write guard, so no filter proves that the list is empty.
	if _, err := list(t.Context(), p, "bob"); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("a list that is not cached, while the database is down: %v", err)
	}
	p.Processors[0].Kill()
	p.StartStorage()
	wantList(t, p, "ann", upTo(n)...)
	p.Processors[1].Stop()
	p.StartProcessor()
	wantList(t, p, "ann", upTo(n)...)
	wantList(t, p, "bob")
	p.Verify()
}

// A read that has waited for the database stays in the state topic until the next checkpoint. Verify must not
// report it as a leftover waiter.
func TestVerifyAfterSlowLoad(t *testing.T) {
	dsn := platformtest.Database(t)
	p := platformtest.Start(t, platformtest.Config{Application: depotApplication(), DSN: dsn})
	wantList(t, p, "ann")
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(t.Context(), "BEGIN; LOCK TABLE rkcy_shipment_by_customer"); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		_, err := list(t.Context(), p, "bob")
		done <- err
	}()
	for len(done) == 0 && len(p.Waiting()) == 0 {
		time.Sleep(10 * time.Millisecond)
	}
	if err := conn.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	p.Verify()
}

func TestRangeReadsInOrder(t *testing.T) {
	read := txn.NewFunction("read", func(tx txn.Tx, _ *rkcyv1.Empty) (*wrapperspb.StringValue, error) {
		shipments := indexed.Shipments(tx)
		shipments.Delete(indexed.ShipmentKey{WId: 1, Id: 1})
		shipments.Update(&indexed.Shipment{Id: "1/2", Total: "9.5"}, "total")
		r, out := shipments.ByCarrier(nil), ""
		for _, f := range []txn.Future[[]indexed.ShipmentKey]{
			r.Keys(), r.Limit(2).Keys(), r.Reverse().Limit(2).Keys(), r.Reverse().Limit(9).Keys(), r.Limit(0).Keys(),
			shipments.ByCarrier(new(int32(0))).Keys(), r.AtMost("9.500").Keys(), r.Above("9.5").Keys(),
		} {
			keys, err := f.Get()
			if err != nil {
				return nil, err
			}
			out += fmt.Sprint(keys)
		}
		last, err := r.Reverse().First()
		return wrapperspb.String(out + last.GetId()), err
	})
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: depotApplication().Concerns, Functions: []txn.Function{read}})
	r.Put(&indexed.Shipment{Id: "1/1", Total: "50"}, &indexed.Shipment{Id: "1/2", Total: "99"}, &indexed.Shipment{Id: "1/3", Total: "7"},
		&indexed.Shipment{Id: "1/3", Total: "10"}, &indexed.Shipment{Id: "1/10", Total: "9.50"},
		&indexed.Shipment{Id: "1/4", Total: "1", Carrier: new(int32(0))})
	got, err := txn.Do(t.Context(), r, txn.Invoke[*wrapperspb.StringValue](read, &rkcyv1.Empty{}))
	if want := "[1/3 1/2 1/10][1/3 1/2][1/10 1/2][1/10 1/2 1/3][][1/4][1/2 1/10][1/3]1/10"; err != nil || got.GetValue() != want {
		t.Errorf("got %s, %v; want %s", got.GetValue(), err, want)
	}
	if _, err := r.Run(t.Context(), txn.Step{
		Concern: "shipment_by_carrier", Key: "0", Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ,
		Payload: &rkcyv1.Empty{},
	}); err != nil {
		t.Errorf("a plain read of a list: %v", err)
	}
}

func TestEmptyListViolatesNoConstraint(t *testing.T) {
	last := txn.NewFunction("last", func(tx txn.Tx, in *wrapperspb.Int32Value) (*wrapperspb.Int32Value, error) {
		_, err := indexed.Shipments(tx).Unsent(in.GetValue()).First()
		return in, err
	})
	app := depotApplication()
	app.Functions = append(app.Functions, last)
	p := newDepot(t, app).Start(app, node.AllRoles())
	wantList(t, p, "ann")
	_, err := txn.Do(t.Context(), p, txn.Invoke[*wrapperspb.Int32Value](last, wrapperspb.Int32(1)))
	if txn.CodeOf(err) != errcode.NotFound || txn.AsError(err).Details[errdetail.Constraint] != "" {
		t.Errorf("got %#v, want NOT_FOUND without a constraint", err)
	}
}
