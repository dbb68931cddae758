package concerntest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Transaction is a transaction or a saga that [Start] has submitted. Its assertions apply to its state at the time
// of their call. They fail the test with a list of its calls, and return the Transaction so that they can be chained.
type Transaction[R proto.Message] struct {
	// ID is the id of the transaction. It is zero if the request was rejected before it was submitted.
	ID txn.ID

	t      testing.TB
	runner *Runner
	step   txn.TypedStep[R]
	// rejection is the error for a request that was not submitted, or nil.
	rejection error
}

// progress is the state of a Transaction. If it has neither a result nor an error, it is a saga that waits.
type progress struct {
	result *txn.Result
	err    *txn.Error
	calls  []string
}

// Start runs a function or a command until it has ended. It also returns if the step is a saga that
// sleeps or awaits an instance.
func Start[R proto.Message](t testing.TB, r *Runner, step txn.TypedStep[R]) *Transaction[R] {
	return StartAs(t, r, txn.Caller{}, step)
}

// StartAs is like [Start] for a transaction of the given caller, such as an end user. The response is not filtered, as
// it would be by an edge.
func StartAs[R proto.Message](t testing.TB, r *Runner, caller txn.Caller, step txn.TypedStep[R]) *Transaction[R] {
	id, err := txn.Submit(txn.WithCaller(context.Background(), caller), r, step)
	return &Transaction[R]{ID: id, t: t, runner: r, step: step, rejection: err}
}

func (x *Transaction[R]) progress() (p progress) {
	x.t.Helper()
	if x.rejection != nil {
		return progress{err: txn.AsError(x.rejection)}
	}
	r := x.runner
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, v := range r.memory.Scheduled() { // a saga that was stuck has a response, but may be waiting by now
		if txn.ID(v.GetTxn().GetId()) == x.ID {
			return progress{calls: describeCalls(txnstate.Calls(v))}
		}
	}
	s := r.submitted[x.ID]
	calls, err := txnstate.ResponseCalls(s.txn, cmp.Or(r.memory.Outcome(x.ID), s.response))
	if err != nil || s.response == nil {
		x.t.Fatalf("%s has no valid response: %v", x.step, err)
	}
	p.calls, p.err = describeCalls(calls), txnstate.ErrorFromProto(s.response.GetError())
	if p.err == nil {
		p.result = &txn.Result{Value: s.response.GetValue()}
	}
	return p
}

// fail reports that the transaction is not in the wanted state.
func (x *Transaction[R]) fail(p progress, want string) {
	x.t.Helper()
	got := "is waiting"
	if p.err != nil {
		got = fmt.Sprintf("failed with %s: %s", errcode.Name(p.err.Code), p.err.Message)
	} else if p.result != nil {
		got = "succeeded"
	}
	x.t.Errorf("%s %s\n  want %s\n%s", x.step, got, want, listCalls(p.calls))
}

// Result returns the response or the error of the transaction. It fails the test if a saga is still waiting.
func (x *Transaction[R]) Result() (none R, _ error) {
	x.t.Helper()
	p := x.progress()
	if p.err != nil {
		return none, p.err
	}
	if p.result == nil {
		x.t.Fatalf("%s has no result, because it is waiting\n%s", x.step, listCalls(p.calls))
	}
	return x.step.Result(p.result)
}

// Ok asserts that the transaction has succeeded.
func (x *Transaction[R]) Ok() *Transaction[R] {
	x.t.Helper()
	if p := x.progress(); p.result == nil {
		x.fail(p, "success")
	}
	return x
}

// Returns asserts that the transaction has succeeded and returned want.
func (x *Transaction[R]) Returns(want R) *Transaction[R] {
	x.t.Helper()
	p := x.progress()
	if p.result == nil {
		x.fail(p, "success")
	} else if got, err := x.step.Result(p.result); err != nil {
		x.t.Errorf("%s: %v", x.step, err)
	} else if !proto.Equal(got, want) {
		x.t.Errorf("%s returned an unexpected result\n%s%s", x.step, difference("want", Text(want), "got", Text(got)), listCalls(p.calls))
	}
	return x
}

// Rejected asserts that the transaction has failed with the given code, and that the error message contains each of
// the given words.
func (x *Transaction[R]) Rejected(code errcode.Code, words ...string) *Transaction[R] {
	x.t.Helper()
	p, want := x.progress(), errcode.Name(code)
	if len(words) > 0 {
		want += fmt.Sprintf(" with a message that contains %q", words)
	}
	if p.err == nil || p.err.Code != code || slices.ContainsFunc(words, func(w string) bool {
		return !strings.Contains(p.err.Message, w)
	}) {
		x.fail(p, want)
	}
	return x
}

// Waiting asserts that the transaction is a saga that sleeps or awaits an instance.
func (x *Transaction[R]) Waiting() *Transaction[R] {
	x.t.Helper()
	if p := x.progress(); p.result != nil || p.err != nil {
		x.fail(p, "a saga that waits")
	}
	return x
}

// Calls asserts that the transaction has made exactly the given calls so far, in order. They are written as in
// failure messages:
//
//	account "alice" Debit
//	account "bob" read: NOT_FOUND
//	order "NEW" create
//	stock "pen" Take: undone
//	bank.v1.Bank.Transfer
//	sleep
//	wait for payment "p1"
//
// NEW replaces a key from txn.Tx.NewKey. The steps that maintain constraints and indexes are omitted.
func (x *Transaction[R]) Calls(want ...string) *Transaction[R] {
	x.t.Helper()
	if got := x.progress().calls; !slices.Equal(got, want) {
		x.t.Errorf("%s made unexpected calls\n%s",
			x.step, difference("want", strings.Join(want, "\n")+"\n", "got", strings.Join(got, "\n")+"\n"))
	}
	return x
}

// describeCalls returns calls in the form that Transaction.Calls documents.
func describeCalls(calls []*rkcyv1.Step) (out []string) {
	var replacements []string
	for _, s := range calls {
		for part := range strings.SplitSeq(s.GetKey(), "/") {
			if _, err := txn.ParseID(part); s.GetNewKey() && err == nil {
				replacements = append(replacements, part, "NEW")
			}
		}
	}
	newKeys := strings.NewReplacer(replacements...)
	for _, s := range calls {
		if s.GetOwner() != "" {
			continue
		}
		line := newKeys.Replace(txnstate.Describe(s))
		// A saga that awaits a missing instance keeps NOT_FOUND as the result until the wait ends.
		if failure := s.GetResult().GetError(); failure != nil && (s.GetWait() == nil || failure.GetCode() != errcode.NotFound) {
			line += ": " + errcode.Name(failure.GetCode())
		}
		if s.GetResult().GetUndone() {
			line += ": undone"
		}
		out = append(out, line)
	}
	return out
}

// listCalls formats calls for a failure message.
func listCalls(calls []string) string {
	if len(calls) == 0 {
		return "  it made no calls\n"
	}
	return "  its calls\n" + indent(strings.Join(calls, "\n"))
}
