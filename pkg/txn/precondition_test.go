package txn_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestSubject(t *testing.T) {
	b := txn.New()
	one := txn.Add(b, txntest.VisitStep("a"))
	if first, last, ok := b.Subject(); first != 0 || last != 0 || !ok {
		t.Error("Subject with one step:", first, last, ok)
	}
	txn.Add(b, txntest.VisitStep("a"))
	if first, last, ok := b.Subject(); first != 0 || last != 1 || !ok {
		t.Error("Subject with one instance:", first, last, ok)
	}
	other := txn.Add(b, txntest.VisitStep("b"))
	if _, _, ok := b.Subject(); ok {
		t.Error("Subject succeeded with several instances and no About")
	}
	txn.About(b, other)
	if first, last, ok := b.Subject(); first != 2 || last != 2 || !ok {
		t.Error("Subject after About:", first, last, ok)
	}
	r := b.NewResult(txn.NewID(), []*rkcyv1.StepResult{{Version: 1}, {Version: 2}, {Version: 7}})
	if r.SubjectVersion(b) != 7 || txn.New().NewResult(r.ID, r.Steps).SubjectVersion(b) != 0 {
		t.Error("wrong SubjectVersion")
	}
	txn.About(b, one)
	if r.SubjectVersion(b) != 2 {
		t.Error("SubjectVersion must come from the last step on the instance")
	}
	if _, _, ok := txn.New().Subject(); ok || txn.New().ReadOnly() != true || b.ReadOnly() {
		t.Error("wrong Subject or ReadOnly for an empty or writing transaction")
	}
}

func TestUnchanged(t *testing.T) {
	b := txn.New()
	one := txn.Add(b, txntest.VisitStep("a"))
	two := txn.Add(b, txntest.VisitStep("b"))
	txn.Add(b, txntest.VisitStep("a"))
	txn.Unchanged(b, one, 3)
	txn.Unchanged(b, two, 7)
	out, err := txntest.Build(b)
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range [][]uint64{{3}, {7}, nil} {
		if got := out.GetSteps()[i].GetPrecondition().GetVersions(); !slices.Equal(got, want) {
			t.Errorf("step %d requires %v, want %v", i, got, want)
		}
	}
	b = txn.New()
	txn.Unchanged(b, txn.Add(b, txntest.VisitStep("a")), 3)
	b.Require(&txn.Precondition{Exists: true})
	if _, err := txntest.Build(b); !strings.Contains(fmt.Sprint(err), "cannot have another") {
		t.Error(err)
	}
	other := txn.New()
	txn.Add(other, txntest.VisitStep("a"))
	txn.Unchanged(other, one, 1)
	if _, err := txntest.Build(other); !strings.Contains(fmt.Sprint(err), "another builder") {
		t.Error(err)
	}
}

func TestRequire(t *testing.T) {
	p := &txn.Precondition{Versions: []uint64{3}}
	b := txn.New()
	txn.Add(b, txntest.VisitStep("b"))
	second := txn.Add(b, txntest.VisitStep("a"))
	txn.Add(b, txntest.VisitStep("a"))
	txn.About(b, second)
	b.Require(p)
	out, err := txntest.Build(b)
	if err != nil {
		t.Fatal(err)
	}
	for i, s := range out.GetSteps() {
		if (s.GetPrecondition() != nil) != (i == 1) {
			t.Errorf("step %d: %v", i, s.GetPrecondition())
		}
	}
	text, err := txnclient.Explain(out, txntest.OneTopic{})
	if err != nil || !strings.Contains(text, "requires version 3") {
		t.Error(text, err)
	}
	for name, fill := range map[string]func(*txn.Builder){
		"several instances": func(b *txn.Builder) {
			txn.Add(b, txntest.VisitStep("a"))
			txn.Add(b, txntest.VisitStep("b"))
			b.Require(p)
		},
		"too many versions": func(b *txn.Builder) {
			txn.Add(b, txntest.VisitStep("a"))
			b.Require(&txn.Precondition{OtherThan: make([]uint64, txnplan.MaxPreconditionVersions+1)})
		},
		"another builder": func(b *txn.Builder) { txn.Add(b, txntest.VisitStep("a")); txn.About(b, second) },
	} {
		b := txn.New()
		fill(b)
		if _, err := txntest.Build(b); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%s: %v", name, err)
		}
	}
}
