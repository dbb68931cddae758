package txnsubmit

import (
	"context"
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// explained returns the description of a step whose transaction gets the given error and calls.
func explained(t *testing.T, step txn.Step, failure *txn.Error, calls ...*rkcyv1.Step) string {
	t.Helper()
	return explainedWith(t, nil, step, failure, calls...)
}

// explainedWith is like explained, but first applies change to the client's configuration.
func explainedWith(t *testing.T, change func(*Config), step txn.Step, failure *txn.Error, calls ...*rkcyv1.Step) string {
	t.Helper()
	c, log := newTestClient(t, change)
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		if !v.GetTxn().GetExplain() || v.GetTxn().GetAccepted() || v.GetTxn().GetNotBeforeMs() != 0 {
			t.Errorf("submitted a transaction that may commit, or is delayed: %v", v)
		}
		raw, err := proto.Marshal(&rkcyv1.StepList{Steps: calls})
		deliver(t, c, &rkcyv1.Response{
			TxnId: v.GetTxn().GetId(), Edge: 7, Error: txnstate.ErrorToProto(failure), Calls: raw, Value: []byte("v"),
		})
		return err
	}
	_, err := c.Submit(txnctx.WithExplanation(t.Context()), step)
	if txn.CodeOf(err) != errcode.Aborted || txn.AsError(err).Details[errdetail.Plan] != "explained" {
		t.Fatalf("got %v", err)
	}
	return txn.AsError(err).Message
}

var errRolledBack = txn.Errorf(errcode.Aborted, "rolled back").With(errdetail.Plan, "explained")

func TestExplainDescribesCalls(t *testing.T) {
	take := txntest.Thing("take", "k")
	calls := []*rkcyv1.Step{
		{Concern: "thing", Key: "k", Command: "take", Precondition: &txn.Precondition{Versions: []uint64{3}}},
		{
			Concern: "thing", Key: "b", Command: "read", Access: rkcyv1.Access_ACCESS_READ,
			Result: &rkcyv1.StepResult{Error: &rkcyv1.Error{Code: errcode.NotFound}},
		},
		{Concern: "name", Key: "n", Command: "create", Owner: "thing/k"},
	}
	for _, c := range []struct{ got, want string }{
		{explained(t, txnfunc.List(take.Step).Step, errRolledBack, calls...), `transaction rkcy.List
1. thing "k" take at things[1]: writes; requires version 3
2. thing "b" read at things[1]: reads; fails with NOT_FOUND
3. name "n" create: writes; added for "thing/k"
would commit; it was rolled back
`},
		{explained(t, take.Step, errRolledBack), `transaction of one command
1. thing "k" take at things[1]: writes
would commit; it was rolled back
`},
		{explained(t, take.Step, txn.Errorf(errcode.FailedPrecondition, "too few")), `transaction of one command
1. thing "k" take at things[1]: writes; fails with FAILED_PRECONDITION
fails with FAILED_PRECONDITION: "too few"
`},
		{explained(t, txnfunc.SagaList(take.CompensatedBy("give").Step,
			rkcyimpl.AsExternal(txntest.Thing("pay", "a").WithoutCompensation()).Step).Step, errRolledBack,
			&rkcyv1.Step{Concern: "thing", Key: "k", Command: "take", Compensation: "give"},
			&rkcyv1.Step{Concern: "thing", Key: "a", Command: "pay", External: true}), `saga rkcy.SagaList
1. thing "k" take at things[1]: writes; undone by give
2. thing "a" pay at things[1]: makes an external call
a saga is not run, so the calls that follow the first result are unknown
`},
	} {
		if c.got != c.want {
			t.Errorf("got\n%swant\n%s", c.got, c.want)
		}
	}
}

func TestExplainShowsResponseOfProcessor(t *testing.T) {
	for failure, shown := range map[*txn.Error]bool{errRolledBack: true, txn.Errorf(errcode.NotFound, "no"): false} {
		got := explainedWith(t, func(cfg *Config) {
			cfg.Describe = func(s *rkcyv1.Step) (payload, result string) { return "", string(s.GetResult().GetValue()) }
		}, txn.Step{Function: "test.Take"}, failure)
		if strings.Contains(got, "\nresponse: v\n") != shown {
			t.Errorf("got\n%swant a response: %v", got, shown)
		}
	}
}

// Keys and error messages may come from a client, so they must not inject lines into the plan.
func TestPlanCannotBeForged(t *testing.T) {
	text := explained(t, txnfunc.List(oneStep()).Step, txn.Errorf(errcode.NotFound, "a\n2. forged"),
		&rkcyv1.Step{Concern: "thing", Key: "a\n2. forged", Command: "take"},
		&rkcyv1.Step{Concern: "name", Key: "n", Command: "create", Owner: "thing/a\n2. forged"})
	if strings.Contains(text, "\n2. forged") {
		t.Errorf("the plan is\n%s", text)
	}
}

// A request may read before it decides what to write, so read-only transactions run. The error
// includes the plans of all transactions.
func TestExplainRunsReadOnlyTransactions(t *testing.T) {
	c, log := newTestClient(t, nil)
	ctx, err := txn.WithIdempotency(txnctx.WithExplanation(t.Context()), "key", nil)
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
		deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7})
		return nil
	}
	read := txntest.Thing("look", "k")
	read.Access = rkcyv1.Access_ACCESS_READ
	if _, _, err := c.RunFor(ctx, read.Step, 0); err != nil {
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
		if txn.AsError(err).Details[errdetail.Plan] == "" || !strings.Contains(err.Error(), `"k" look`) ||
			(ended != nil) != strings.Contains(err.Error(), `rejected: "there is no\nb"`) {
			t.Errorf("a request that ended with %v: %v", ended, err)
		}
	}
	_, err = txn.Do(ctx, c, txntest.Thing("take", "k"))
	if text := txn.AsError(err).Message; !strings.Contains(text, "changes nothing\nthen") ||
		!strings.Contains(text, `"k" take`) || len(log.sent) != 2 {
		t.Errorf("%d were submitted; the plan is\n%s", len(log.sent), text)
	}
	if again := ExplainedBy(ctx, err); again != err { //nolint:errorlint // the test requires this exact error, not a wrapped one
		t.Errorf("the plans became %v", again)
	}
}
