package protocol

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// sagaAfter returns a saga of four queued steps, of which the given number have succeeded.
func sagaAfter(t testing.TB, done int) *rkcyv1.Visit {
	t.Helper()
	v := &rkcyv1.Visit{Txn: goodVisit().GetTxn(), Attempt: 1, Saga: &rkcyv1.Saga{}, Target: Place("a", "1")}
	v.Txn.Mode = rkcyv1.Mode_MODE_SAGA
	Append(v, []*rkcyv1.Step{
		{Concern: "thing", Key: "b", Command: "take", Payload: []byte("payload"), Compensation: "give"},
		{Function: "Mark", Compensation: "Unmark", CompensateWithResult: true},
		{Concern: "thing", Key: "a", Command: "note"},
		{Concern: "thing", Key: "c", Command: "take", Compensation: "give"},
	})
	for i := range done {
		EndStep(v, &rkcyv1.StepResult{Value: fmt.Append(nil, "result ", i)})
	}
	if err := CheckVisit(v); err != nil {
		t.Fatal(err)
	}
	return v
}

func TestSagaCompensatesInReverseOrder(t *testing.T) {
	v := sagaAfter(t, 3)
	EndStep(v, &rkcyv1.StepResult{Error: &rkcyv1.Error{Code: errcode.FailedPrecondition}})
	BeginUndo(v, ErrorFromProto(v.GetSaga().GetSteps()[3].GetResult().GetError()))
	for i, want := range []*rkcyv1.Step{
		{Function: "Unmark", Payload: []byte("result 1")}, {Concern: "thing", Key: "b", Command: "give", Payload: []byte("payload")},
	} {
		if err := CheckVisit(v); err != nil || !proto.Equal(Unit(v), want) {
			t.Fatalf("compensation %d is %v, want %v: %v", i+1, Unit(v), want, err)
		}
		stuck := Stuck(v, txn.Errorf(errcode.NotFound, "gone")).GetError().GetDetails()
		if stuck[errdetail.Saga] != errdetail.SagaStuck || stuck[errdetail.CompensationError] != "NOT_FOUND: gone" {
			t.Errorf("a stuck saga has the details %v", stuck)
		}
		if more := EndUndo(v); more != (i == 0) {
			t.Fatalf("after compensation %d, EndUndo returned %v", i+1, more)
		}
	}
	want := map[string]string{errdetail.Saga: errdetail.SagaCompensated, errdetail.Step: "4", errdetail.Kept: "3", errdetail.Function: "f"}
	if got := Compensated(v).GetError(); got.GetCode() != errcode.FailedPrecondition || !maps.Equal(got.GetDetails(), want) {
		t.Errorf("got %v", got)
	}
}

// A failed step drops the steps that were queued after it. If it may have taken effect, it is undone before the
// function continues.
func TestFailedStepOfSaga(t *testing.T) {
	for _, uncertain := range []bool{false, true} {
		v := sagaAfter(t, 0)
		EndStep(v, &rkcyv1.StepResult{Error: &rkcyv1.Error{Code: errcode.Unavailable}, Uncertain: uncertain})
		if Undoing(v) != uncertain || uncertain && (Unit(v).GetCommand() != "give" || !EndUndo(v)) {
			t.Fatalf("uncertain %v: got %v", uncertain, v)
		}
		if steps := Calls(v); len(steps) != 1 || Unit(v) != nil || Undoing(v) || NeedsUndo(v) || v.GetSaga().GetBytes() != int64(StepSize(steps[0])) {
			t.Errorf("uncertain %v: got %v", uncertain, v)
		}
	}
}

func TestCheckVisitOfSagas(t *testing.T) {
	undo := &rkcyv1.Error{Code: errcode.NotFound}
	for name, spoil := range map[string]func(*rkcyv1.Visit){
		"isolated":                  func(v *rkcyv1.Visit) { v.Txn.Mode = rkcyv1.Mode_MODE_ISOLATED },
		"command":                   func(v *rkcyv1.Visit) { v.Txn.Call = goodVisit().GetHints()[0] },
		"huge position":             func(v *rkcyv1.Visit) { v.Saga.Position = 1 << 31 },
		"completed without result":  func(v *rkcyv1.Visit) { v.Saga.Steps[0].Result = nil },
		"step without key":          func(v *rkcyv1.Visit) { v.Saga.Steps[3].Key = "" },
		"too many steps":            func(v *rkcyv1.Visit) { v.Saga.Steps = slices.Repeat(v.GetSaga().GetSteps(), txnlimit.MaxSagaSteps) },
		"undo of a queued step":     func(v *rkcyv1.Visit) { v.Saga.Undo = undo },
		"undo without compensation": func(v *rkcyv1.Visit) { v.Saga.Undo, v.Saga.Position = undo, 2 },
		"locks between steps": func(v *rkcyv1.Visit) {
			v.Saga.Steps, v.Participants = v.GetSaga().GetSteps()[:3], goodVisit().GetParticipants()
		},
	} {
		v := sagaAfter(t, 3)
		if spoil(v); CheckVisit(v) == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
