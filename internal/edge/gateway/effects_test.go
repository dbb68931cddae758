package gateway

import (
	"errors"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// A method must not claim "no effect" after one of its sagas has failed and kept a step.
func TestKeptStepCountsAsEffect(t *testing.T) {
	busy := txn.Errorf(errcode.ResourceExhausted, "busy")
	kept := busy.With(errdetail.Kept, "1")
	var e effects
	e.end(t.Context(), txn.Step{Command: txn.CommandUpdate}, kept)
	if _, ok := errors.AsType[unfinishedError](e.qualify(busy)); !ok {
		t.Error("the method's own error hides the kept step")
	}
	if _, ok := errors.AsType[unfinishedError](e.qualify(kept)); ok {
		t.Error("the saga's final error is reported as an unknown outcome")
	}
}
