package txnclient

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestExplainDescribesVisits(t *testing.T) {
	b := txn.New()
	a := txn.Add(b, txntest.Thing("take", "a"))
	c := txn.Add(b, txntest.Thing("give", "c"))
	txn.Bind(b, a, "attempt", c, "attempt")
	txn.SkipWhen(b, c, a, "visit", "==", 3)
	explained := func(b *txn.Builder) error {
		return explain(txnctx.ExplanationOf(txn.WithExplain(t.Context())), b, txntest.OneTopic{})
	}
	err := explained(b)
	if txn.CodeOf(err) != errcode.Aborted || txn.AsError(err).Details[errdetail.Plan] != "explained" {
		t.Fatalf("got %v", err)
	}
	want := `isolated transaction, 2 steps in 2 visits
1. thing "a" at things[1]: prepares under an exclusive lock
   step 0 take
2. thing "c" at things[1]: the commit point: response and commit markers are written together
   step 1 give (attempt from step 0; skipped when visit of step 0 is equal 3)
`
	if got := txn.AsError(err).Message; got != want {
		t.Errorf("got\n%s", got)
	}
	b = txn.Saga()
	txn.Add(b, txntest.Thing("take", "a").CompensatedBy("give"))
	txn.Add(b, txntest.Thing("take", "b").CompensatedBy("give"))
	if err := explained(b); !strings.Contains(err.Error(), "saga transaction") || !strings.Contains(err.Error(), "undone by give") {
		t.Errorf("got %v", err)
	}
	b = txn.Saga()
	txn.Add(b, txntest.Thing("take", "b").CompensatedBy("give").External(time.Minute))
	if err := explained(b); !strings.Contains(err.Error(), "makes an external call, takes no lock") {
		t.Errorf("got %v", err)
	}
	if err := explained(txn.New()); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("a transaction without steps has a plan: %v", err)
	}
}

func TestExplainSubmitsNothing(t *testing.T) {
	c, log := newTestClient(t, nil)
	b := txn.New()
	txn.Add(b, txntest.Thing("x", "k"))
	if _, err := c.Run(txn.WithExplain(t.Context()), b); txn.CodeOf(err) != errcode.Aborted {
		t.Fatalf("got %v", err)
	}
	if len(log.sent) != 0 {
		t.Fatal("it was submitted")
	}
}

// Keys and condition values may come from a client, so they must not inject lines into the plan.
func TestPlanCannotBeForged(t *testing.T) {
	b := txn.New()
	a := txn.Add(b, txn.NewStep("thing", "a\n1. forged", "take", rkcyv1.Access_ACCESS_WRITE, &rkcyv1.Visit{}, func() *rkcyv1.Error { return &rkcyv1.Error{} }))
	txn.SkipWhen(b, txn.Add(b, txn.NewStep("thing", "c", "give", rkcyv1.Access_ACCESS_WRITE, &rkcyv1.Error{}, func() *rkcyv1.Visit { return nil })), a, "message", "==", "3\n2. forged")
	err := explain(txnctx.ExplanationOf(txn.WithExplain(t.Context())), b, txntest.OneTopic{})
	if text := txn.AsError(err).Message; strings.Contains(text, "\n1. forged") || strings.Contains(text, "\n2. forged") || txn.AsError(err).Details[errdetail.Plan] == "" {
		t.Errorf("the plan is\n%s", text)
	}
}

// A request may read before it decides what to write, so read-only transactions run. The error
// includes the plans of all transactions.
func TestExplainRunsReadOnlyTransactions(t *testing.T) {
	c, log := newTestClient(t, nil)
	ctx, err := txn.WithIdempotency(txn.WithExplain(t.Context()), "key", nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := ExplainedBy(ctx, nil); err != nil {
		t.Errorf("nothing was run, but: %v", err)
	}
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		if v.GetTxn().GetIdempotency() != nil {
			t.Error("an explained request used its idempotency key")
		}
		deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7, Results: []*rkcyv1.StepResult{{}}})
		return nil
	}
	read := txn.New()
	step := txntest.Thing("look", "k")
	step.Access = rkcyv1.Access_ACCESS_READ
	txn.Add(read, step)
	if _, _, err := c.RunFor(ctx, read, 0); err != nil {
		t.Fatal(err)
	}
	if len(log.sent) != 1 {
		t.Fatalf("%d transactions were submitted", len(log.sent))
	}
	for _, ended := range []error{nil, txn.Errorf(errcode.NotFound, "there is no\nb"), errors.New("a secret")} {
		err := ExplainedBy(ctx, ended)
		if _, own := errors.AsType[*txn.Error](ended); ended != nil && !own {
			if !errors.Is(err, ended) {
				t.Errorf("a plain error became %v", err)
			}
			continue
		}
		if txn.AsError(err).Details[errdetail.Plan] == "" || !strings.Contains(err.Error(), "step 0 look") || (ended != nil) != strings.Contains(err.Error(), `rejected: "there is no\nb"`) {
			t.Errorf("a request that ended with %v: %v", ended, err)
		}
	}
	write := txn.New()
	txn.Add(write, txntest.Thing("take", "k"))
	_, err = c.Run(ctx, write)
	if text := txn.AsError(err).Message; !strings.Contains(text, "step 0 look\nthen") || !strings.Contains(text, "step 0 take") || len(log.sent) != 1 {
		t.Errorf("%d were submitted; the plan is\n%s", len(log.sent), text)
	}
	if again := ExplainedBy(ctx, err); again != err { //nolint:errorlint // the test requires this exact error, not a wrapped one
		t.Errorf("the plans became %v", again)
	}
}
