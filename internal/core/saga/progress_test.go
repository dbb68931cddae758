package saga

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// sagaAfter returns a saga of four queued steps, of which the given number have succeeded.
func sagaAfter(t testing.TB, done int) *rkcyv1.Visit {
	t.Helper()
	v := &rkcyv1.Visit{Txn: goodVisit().GetTxn(), Attempt: 1, Saga: &rkcyv1.Saga{}, Target: txnstate.Place("a", "1")}
	v.Txn.Mode = rkcyv1.Mode_MODE_SAGA
	appendSteps(v, []*rkcyv1.Step{
		{Concern: "thing", Key: "b", Command: "take", Payload: []byte("payload"), Compensation: "give"},
		{Function: "Mark", Compensation: "Unmark", CompensateWithResult: true},
		{Concern: "thing", Key: "a", Command: "note"},
		{Concern: "thing", Key: "c", Command: "take", Compensation: "give"},
	})
	for i := range done {
		endStep(v, &rkcyv1.StepResult{Value: fmt.Append(nil, "result ", i)})
	}
	if err := txnstate.CheckVisit(v); err != nil {
		t.Fatal(err)
	}
	return v
}

func TestSagaCompensatesInReverseOrder(t *testing.T) {
	v := sagaAfter(t, 3)
	endStep(v, &rkcyv1.StepResult{Error: &rkcyv1.Error{Code: errcode.FailedPrecondition}})
	beginUndo(v, txnstate.ErrorFromProto(v.GetSaga().GetSteps()[3].GetResult().GetError()))
	for i, want := range []*rkcyv1.Step{
		{Function: "Unmark", Payload: []byte("result 1")}, {Concern: "thing", Key: "b", Command: "give", Payload: []byte("payload")},
	} {
		if err := txnstate.CheckVisit(v); err != nil || !proto.Equal(txnstate.Unit(v), want) {
			t.Fatalf("compensation %d is %v, want %v: %v", i+1, txnstate.Unit(v), want, err)
		}
		stuck := txnstate.Stuck(v, txn.Errorf(errcode.NotFound, "gone")).GetError().GetDetails()
		if stuck[errdetail.Saga] != errdetail.SagaStuck || stuck[errdetail.CompensationError] != "NOT_FOUND: gone" {
			t.Errorf("a stuck saga has the details %v", stuck)
		}
		if more := endUndo(v); more != (i == 0) {
			t.Fatalf("after compensation %d, endUndo returned %v", i+1, more)
		}
	}
	want := map[string]string{errdetail.Saga: errdetail.SagaCompensated, errdetail.Step: "4", errdetail.Kept: "3", errdetail.Function: "f"}
	if got := txnstate.Compensated(v).GetError(); got.GetCode() != errcode.FailedPrecondition || !maps.Equal(got.GetDetails(), want) {
		t.Errorf("got %v", got)
	}
}

// A failed step drops the steps that were queued after it. If it may have taken effect, it is undone before the
// function continues.
func TestFailedStepOfSaga(t *testing.T) {
	for _, uncertain := range []bool{false, true} {
		v := sagaAfter(t, 0)
		endStep(v, &rkcyv1.StepResult{Error: &rkcyv1.Error{Code: errcode.Unavailable}, Uncertain: uncertain})
		if txnstate.Undoing(v) != uncertain || uncertain && (txnstate.Unit(v).GetCommand() != "give" || !endUndo(v)) {
			t.Fatalf("uncertain %v: got %v", uncertain, v)
		}
		if steps := txnstate.Calls(v); len(steps) != 1 || txnstate.Unit(v) != nil || txnstate.Undoing(v) ||
			hasUndo(v) || v.GetSaga().GetBytes() != int64(txnstate.StepSize(steps[0])) {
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
		spoil(v)
		if txnstate.CheckVisit(v) == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// A visit that passes the check can be restarted, advanced and undone without a panic, and stays valid.
func FuzzCheckVisit(f *testing.F) {
	for _, v := range []*rkcyv1.Visit{goodVisit(), sagaAfter(f, 0), sagaAfter(f, 3), {}, {Txn: &rkcyv1.Transaction{}}} {
		raw, err := proto.Marshal(v)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		v := &rkcyv1.Visit{}
		if proto.Unmarshal(raw, v) != nil || txnstate.CheckVisit(v) != nil || v.GetAttempt() > 1<<30 {
			return
		}
		failure := txn.Errorf(errcode.Aborted, "no")
		txnstate.AgeOf(txnstate.Restart(v))
		txnstate.Failure(v, failure)
		for v.GetSaga() != nil && !txnstate.Undoing(v) && txnstate.Unit(v) != nil {
			endStep(v, &rkcyv1.StepResult{})
		}
		if !txnstate.Undoing(v) && hasUndo(v) {
			beginUndo(v, failure)
		}
		for more := txnstate.Undoing(v); more; more = endUndo(v) {
			if err := txnstate.CheckVisit(v); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func goodVisit() *rkcyv1.Visit {
	return &rkcyv1.Visit{
		Attempt: 1, Visit: 1, Participants: []*rkcyv1.Participant{{Topic: "a"}}, Target: &rkcyv1.Step{Concern: "b", Key: "1"},
		Steps: []*rkcyv1.Step{
			{Concern: "a", Key: "1", Command: "Do", Result: &rkcyv1.StepResult{}}, {Concern: "b", Key: "1", Command: "Do"},
		},
		Txn:   &rkcyv1.Transaction{Id: make([]byte, 16), ReplyTo: &rkcyv1.ReplyTo{}, Call: &rkcyv1.Step{Function: "f"}},
		Hints: []*rkcyv1.Step{{Concern: "a", Key: "1", Command: "Do"}},
	}
}

func TestRestartOfSagaKeepsCompletedSteps(t *testing.T) {
	if got := txnstate.Restart(sagaAfter(t, 0)); got.GetSaga() != nil || txnstate.CheckVisit(got) != nil {
		t.Errorf("a saga without effects restarts as %v", got)
	}
	v := sagaAfter(t, 2)
	if got := txnstate.Restart(v); txnstate.Unit(got) != txnstate.Unit(v) || got.GetAttempt() <= v.GetAttempt() ||
		got.GetVisit() <= v.GetVisit() || txnstate.CheckVisit(got) != nil {
		t.Errorf("%v restarts as %v", v, got)
	}
}
