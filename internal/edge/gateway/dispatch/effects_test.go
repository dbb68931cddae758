package dispatch

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A method must not claim "no effect" after one of its sagas has failed and kept a step.
func TestKeptStepCountsAsEffect(t *testing.T) {
	busy := txn.Errorf(errcode.ResourceExhausted, "busy")
	kept := busy.With(errdetail.Kept, "1")
	var e effects
	e.end(t.Context(), txn.Step{Command: txn.CommandUpdate}, kept)
	if _, ok := errors.AsType[rpcstatus.UnfinishedError](e.qualify(busy)); !ok {
		t.Error("the method's own error hides the kept step")
	}
	if _, ok := errors.AsType[rpcstatus.UnfinishedError](e.qualify(kept)); ok {
		t.Error("the saga's final error is reported as an unknown outcome")
	}
}

func TestRunningWriteHasUnknownOutcome(t *testing.T) {
	busy := txn.Errorf(errcode.ResourceExhausted, "busy")
	write := txn.Step{Command: txn.CommandUpdate}
	for _, failure := range []error{busy, txn.Errorf(errcode.NotFound, "gone")} {
		var e effects
		if err := e.begin(write); err != nil {
			t.Fatal(err)
		}
		e.end(t.Context(), txn.Step{Access: rkcyv1.Access_ACCESS_READ}, busy)
		if _, ok := errors.AsType[rpcstatus.UnfinishedError](e.qualify(busy)); !ok {
			t.Error("the method's error claims that a running write has had no effect")
		}
		e.end(t.Context(), write, failure)
		if _, ok := errors.AsType[rpcstatus.UnfinishedError](e.qualify(busy)); ok {
			t.Errorf("the outcome is still unknown after %v", failure)
		}
	}
}

func TestOnlyTransientFailureFreesKeyForAnotherWrite(t *testing.T) {
	down := txn.Errorf(errcode.Unavailable, "down")
	for _, c := range []struct {
		err  error
		free bool
	}{
		{down, true},
		{down.With(errdetail.Outcome, errdetail.OutcomeUnknown), false},
		{txn.Errorf(errcode.NotFound, "gone"), false},
		{nil, false},
	} {
		ctx := txnctx.WithKey(t.Context(), "k", nil)
		assign := func(payload string) bool {
			call := &rkcyv1.Step{Payload: []byte(payload)}
			return txnctx.RequestOf(ctx).AssignWrite(&rkcyv1.Transaction{Call: call, Idempotency: &rkcyv1.Idempotency{}})
		}
		assign("10:00")
		var e effects
		e.end(ctx, txn.Step{Command: txn.CommandUpdate}, c.err)
		if free := assign("10:01"); free != c.free {
			t.Errorf("after %v, the key is free: %t", c.err, free)
		}
	}
}

// submitter accepts every transaction without running it.
type submitter struct{ txn.Runner }

func (submitter) RunFor(context.Context, txn.Step, time.Duration) (*txn.Result, txn.ID, error) {
	return nil, txn.NewID(), nil
}

// A login that submitted its count of attempts would check a second password under the same key without counting it.
func TestRequestWithPasswordCannotSubmit(t *testing.T) {
	for _, hasPassword := range []bool{false, true} {
		ctx := context.WithValue(t.Context(), requestOptionsKey{}, &requestOptions{hasPassword: hasPassword})
		_, _, err := Runner{Runner: submitter{}}.RunFor(ctx, txn.Step{Command: txn.CommandUpdate, Final: true}, 0)
		if (err != nil) != hasPassword {
			t.Errorf("with a password: %t, got %v", hasPassword, err)
		}
	}
}
