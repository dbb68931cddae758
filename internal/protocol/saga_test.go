package protocol

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// sagaOf builds a saga on instances a, b, c, whose visits are in that order.
func sagaOf(t *testing.T) *rkcyv1.Transaction {
	t.Helper()
	b := txn.Saga()
	txn.Add(b, txntest.Thing("take", "a").CompensatedBy("give"))
	txn.Add(b, txntest.Thing("mark", "a").CompensatedByResult("unmark"))
	txn.Add(b, txntest.Thing("look", "b").WithoutCompensation())
	txn.Add(b, txntest.Thing("take", "c").CompensatedBy("give"))
	saga, err := b.Build(txn.NewID(), time.UnixMilli(1000), time.UnixMilli(2000), nil)
	if err != nil {
		t.Fatal(err)
	}
	return saga
}

func TestSagaRejectsStepWithoutCompensation(t *testing.T) {
	b := txn.Saga()
	txn.Add(b, txntest.Thing("take", "a"))
	txn.Add(b, txntest.Thing(txn.CommandUpdate, "a"))
	txn.Add(b, txntest.Thing(txn.CommandCreate, "a"))
	txn.Add(b, txntest.Thing("note", "a").WithoutCompensation())
	_, err := b.Build(txn.NewID(), time.UnixMilli(1), time.UnixMilli(2), nil)
	if txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), "step 0 (thing take): a saga cannot undo this step") ||
		!strings.Contains(err.Error(), "step 1 (thing update)") || strings.Contains(err.Error(), "step 2") || strings.Contains(err.Error(), "step 3") {
		t.Fatalf("got %v", err)
	}
	// An isolated transaction needs no compensation.
	b = txn.New()
	txn.Add(b, txntest.Thing("take", "a"))
	if _, err := b.Build(txn.NewID(), time.UnixMilli(1), time.UnixMilli(2), nil); err != nil {
		t.Fatal(err)
	}
}

// An external call extends the deadline, and is allowed only in a saga.
func TestExternalCallExtendsSagaDeadline(t *testing.T) {
	build := func(b *txn.Builder, timeout time.Duration) (*rkcyv1.Transaction, error) {
		txn.Add(b, txntest.Thing("pay", "a").CompensatedBy("refund").External(time.Minute))
		txn.Add(b, txntest.Thing("tell", "a").WithoutCompensation().External(time.Hour))
		return b.Build(txn.NewID(), time.UnixMilli(0), time.UnixMilli(0).Add(timeout), nil)
	}
	if _, err := build(txn.New(), time.Second); txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), "txn.Saga() instead of txn.New()") {
		t.Errorf("an isolated transaction: %v", err)
	}
	for timeout, want := range map[time.Duration]time.Duration{time.Second: time.Hour + time.Minute + time.Second, txn.MaxTimeout: txn.MaxTimeout} {
		if saga, err := build(txn.Saga(), timeout); err != nil || saga.GetDeadlineMs() != want.Milliseconds() || !saga.GetSteps()[0].GetExternal() || len(saga.GetVisits()) != 2 {
			t.Errorf("%v: %v %v", timeout, saga, err)
		}
	}
}

func TestSagaCompensatesInReverseOrder(t *testing.T) {
	saga := sagaOf(t)
	results := []*rkcyv1.StepResult{{Value: []byte("r0")}, {Value: []byte("r1")}, {}, {}}
	v := &rkcyv1.Visit{Txn: saga, Attempt: 1, Visit: 2, Results: results}
	failure := txn.Errorf(errcode.FailedPrecondition, "no")
	next := Reject(v, failure)
	if next.Response != nil || next.Next == nil {
		t.Fatalf("the saga ended before its compensations ran: %v", next)
	}
	u := next.Next
	if err := CheckVisit(u); err != nil {
		t.Fatal(err)
	}
	// b needs no compensation, so the two steps on a are undone next, in reverse order.
	if c, key := Instance(u); c != "thing" || key != "a" || u.GetVisit() != 5 || !slices.Equal(StepsOf(u), []uint32{1, 0}) {
		t.Fatalf("undo visit %d of %s with steps %v", u.GetVisit(), key, StepsOf(u))
	}
	unmark, give := StepAt(u, 1), StepAt(u, 0)
	if unmark.GetCommand() != "unmark" || string(unmark.GetPayload()) != "r1" {
		t.Errorf("undo of mark is %v", unmark)
	}
	if give.GetCommand() != "give" || !proto.Equal(give, &rkcyv1.Step{Concern: "thing", Key: "a", Command: "give", Payload: saga.GetSteps()[0].GetPayload()}) {
		t.Errorf("undo of take is %v", give)
	}
	if IsLast(u) {
		t.Error("IsLast is true for an undo visit")
	}
	end := AdvanceUndo(u)
	if end.Next != nil || end.Commit || end.Response.GetError().GetCode() != errcode.FailedPrecondition ||
		end.Response.GetError().GetDetails()[errdetail.Saga] != errdetail.SagaCompensated {
		t.Fatalf("got %v", end)
	}
	stuck := Stuck(u, txn.Errorf(errcode.NotFound, "gone"))
	if d := stuck.Response.GetError().GetDetails(); d[errdetail.Saga] != errdetail.SagaStuck || d[errdetail.CompensationError] != "NOT_FOUND: gone" {
		t.Fatalf("got %v", stuck)
	}
}

func TestSagaWithNothingToUndoEndsImmediately(t *testing.T) {
	saga := sagaOf(t)
	if first := Reject(&rkcyv1.Visit{Txn: saga, Attempt: 1}, txn.Errorf(errcode.NotFound, "x")); first.Next != nil || first.Response.GetError().GetCode() != errcode.NotFound {
		t.Fatalf("got %v", first)
	}
	skipped := []*rkcyv1.StepResult{{Skipped: true}, {Skipped: true}, {}, {}}
	if after := Reject(&rkcyv1.Visit{Txn: saga, Attempt: 1, Visit: 2, Results: skipped}, txn.Errorf(errcode.NotFound, "x")); after.Next != nil {
		t.Fatalf("skipped steps are compensated: %v", after)
	}
}

func TestCheckVisitOfSagas(t *testing.T) {
	saga := sagaOf(t)
	results := make([]*rkcyv1.StepResult, 4)
	for i := range results {
		results[i] = &rkcyv1.StepResult{}
	}
	undo := &rkcyv1.Error{Code: errcode.NotFound}
	isolated := proto.CloneOf(saga)
	isolated.Mode = rkcyv1.Mode_MODE_ISOLATED
	for name, v := range map[string]*rkcyv1.Visit{
		"undo below the plan":       {Txn: saga, Attempt: 1, Visit: 2, Undo: undo, Results: results},
		"undo above the plan":       {Txn: saga, Attempt: 1, Visit: 6, Undo: undo, Results: results},
		"undo without results":      {Txn: saga, Attempt: 1, Visit: 4, Undo: undo},
		"undo of an isolated one":   {Txn: isolated, Attempt: 1, Visit: 4, Undo: undo, Results: results},
		"forward above the plan":    {Txn: saga, Attempt: 1, Visit: 3, Results: results},
		"idempotency without a key": {Txn: saga, Attempt: 1, CheckIdempotency: true},
		"unknown mode":              {Txn: &rkcyv1.Transaction{Id: saga.GetId(), Mode: 9, Steps: saga.GetSteps(), Visits: saga.GetVisits()}, Attempt: 1},
		"more visits than steps":    {Txn: &rkcyv1.Transaction{Id: saga.GetId(), Steps: saga.GetSteps()[:1], Visits: saga.GetVisits()}, Attempt: 1},
		"huge visit number":         {Txn: saga, Attempt: 1, Visit: 1 << 31, Undo: undo, Results: results},
	} {
		if err := CheckVisit(v); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
