package txn_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestSkipWhenIsCheckedWhenBuilt(t *testing.T) {
	other := txn.New()
	foreign := txn.Add(other, txntest.Thing("x", "z"))
	b := txn.New()
	first := txn.Add(b, txntest.Thing("look", "z"))
	second := txn.Add(b, txntest.Thing("take", "a"))
	txn.SkipWhen(b, second, first, "no_such", "==", 1)
	txn.SkipWhen(b, second, first, "attempt", "==", "many")
	txn.SkipWhen(b, first, second, "attempt", "==", 1)
	txn.SkipWhen(b, second, foreign, "attempt", "==", 1)
	txn.SkipWhen(b, second, first, "", "set", nil)
	_, err := b.Build(txn.NewID(), time.UnixMilli(1), time.UnixMilli(2), nil)
	for _, want := range []string{`no field "no_such"`, `compares with "many"`, "only use the results of earlier steps", "another builder", "path is empty"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not contain %q", err, want)
		}
	}
	b = txn.New()
	first, second = txn.Add(b, txntest.Thing("look", "z")), txn.Add(b, txntest.Thing("take", "a"))
	txn.SkipWhen(b, second, first, "attempt", ">", 3)
	built, err := b.Build(txn.NewID(), time.UnixMilli(1), time.UnixMilli(2), nil)
	if err != nil {
		t.Fatal(err)
	}
	// Key a sorts before z, but its condition depends on the result from z.
	if got := built.GetVisits()[0].GetSteps()[0]; got != 0 {
		t.Errorf("step %d runs before the step that its condition depends on", got)
	}
}

// An enum is compared by number, which is stable across renames.
func TestSkipWhenOnAnEnum(t *testing.T) {
	b := txn.New()
	first := txn.Add(b, txn.NewStep("thing", "a", "look", rkcyv1.Access_ACCESS_READ, &rkcyv1.Empty{}, func() *rkcyv1.Error { return &rkcyv1.Error{} }))
	second := txn.Add(b, txntest.Thing("take", "b"))
	txn.SkipWhen(b, second, first, "code", "==", errcode.NotFound)
	built, err := b.Build(txn.NewID(), time.UnixMilli(1), time.UnixMilli(2), nil)
	if err != nil {
		t.Fatal(err)
	}
	for code, want := range map[errcode.Code]bool{errcode.NotFound: true, errcode.Aborted: false} {
		value, err := proto.Marshal(&rkcyv1.Error{Code: code})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := txnplan.Skips(built.GetSteps()[1], []*rkcyv1.StepResult{{Value: value}, nil}); err != nil || got != want {
			t.Errorf("%v: skipped %v, %v", code, got, err)
		}
	}
}

func TestNotBefore(t *testing.T) {
	b := txn.New()
	txn.Add(b, txntest.Thing("x", "a"))
	b.NotBefore(time.UnixMilli(1500))
	built, err := b.Build(txn.NewID(), time.UnixMilli(1000), time.UnixMilli(2000), nil)
	if err != nil || built.GetNotBeforeMs() != 1500 {
		t.Fatalf("got %v, %v", built, err)
	}
	if built.GetDeadlineMs() != 2500 || built.GetEffectiveTimeMs() != 1500 || built.GetSubmitTimeMs() != 1000 {
		t.Fatalf("the deadline and effective time are not relative to the delayed start: %v", built)
	}
}

func TestHandleReportsSkippedStep(t *testing.T) {
	b := txn.New()
	first, second, third := txn.Add(b, txntest.Thing("look", "z")), txn.Add(b, txntest.Thing("take", "a")), txn.Add(b, txntest.Thing("take", "b"))
	r := b.NewResult(txn.NewID(), []*rkcyv1.StepResult{{}, {Skipped: true}})
	if skipped, err := first.Skipped(r); skipped || err != nil {
		t.Errorf("first step: %v, %v", skipped, err)
	}
	if skipped, err := second.Skipped(r); !skipped || err != nil {
		t.Errorf("second step: %v, %v", skipped, err)
	}
	if _, err := third.Skipped(r); txn.CodeOf(err) != errcode.Internal {
		t.Errorf("step without a result: %v", err)
	}
}

func TestHandleRejectsResultOfAnotherBuilder(t *testing.T) {
	h := txn.Add(txn.New(), txntest.Thing("look", "z"))
	steps := []*rkcyv1.StepResult{{}}
	for name, r := range map[string]*txn.Result{"other builder": txn.New().NewResult(txn.NewID(), steps), "no builder": {Steps: steps}, "nil": nil} {
		if _, err := h.Result(r); txn.CodeOf(err) != errcode.Internal {
			t.Errorf("%s: Result returned %v", name, err)
		}
		if _, err := h.Skipped(r); txn.CodeOf(err) != errcode.Internal {
			t.Errorf("%s: Skipped returned %v", name, err)
		}
	}
}
