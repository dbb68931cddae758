package admin

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Outcomes reports the outcome of each step, and Summary describes the whole transaction.
func TestStepOutcomesAndSummary(t *testing.T) {
	failure := &rkcyv1.Error{Message: "it is empty"}
	// calls returns five calls. Each letter gives a result: done, failed, undone, handled error, or none.
	calls := func(results string) (out []*rkcyv1.Step) {
		for i, compensation := range []string{"Withdraw", "", "Return", "Refund", ""}[:len(results)] {
			out = append(out, &rkcyv1.Step{
				Concern: "thing", Key: fmt.Sprint(i), Command: "Do", Compensation: compensation,
				Result: map[byte]*rkcyv1.StepResult{
					'd': {}, 'f': {Error: failure}, 'u': {Undone: true}, 'h': {Error: &rkcyv1.Error{Message: "not found"}},
				}[results[i]],
			})
		}
		return out
	}
	sleep := &rkcyv1.Step{Wait: &rkcyv1.Wait{UntilMs: 1000}}
	await := &rkcyv1.Step{Concern: "order", Key: "o", Command: "read", Wait: sleep.GetWait(), Result: &rkcyv1.StepResult{}}
	for name, c := range map[string]struct {
		calls         []*rkcyv1.Step
		state         string
		saga, undoing bool
		cause         string
		want, summary string
	}{
		"committed": {
			calls: calls("dhddd"), state: logreader.StateCommitted, want: "done,failed,done,done,done",
			summary: " took effect on 4 instances.",
		},
		"rejected": {
			calls: calls("dhdf-"), state: logreader.StateAborted, want: "without effect,failed,without effect,failed,not run",
			summary: " was aborted at step 4: it is empty.",
		},
		"too late": {
			calls: calls("d-"), state: logreader.StateAborted, want: "without effect,not run", summary: " was aborted: it is empty.",
		},
		"running": {calls: calls("d-"), state: logreader.StateRunning, want: ",", summary: " has not ended; it is running."},
		"saga": {
			calls: calls("uduf"), state: logreader.StateAborted, saga: true, want: "undone,kept,undone,failed",
			summary: " was aborted at step 4: it is empty. Steps 1, 3 were undone. Step 2 was done and not undone.",
		},
		"cancelled sleep": {
			calls: append(calls("u"), sleep), state: logreader.StateAborted, saga: true, want: "undone,interrupted",
			summary: " was aborted: it is empty. Step 1 was undone.",
		},
		"sleeping": {
			calls: append(calls("d"), sleep), state: logreader.StateSleeping, saga: true, want: "done,sleeping",
			summary: " has not ended; it is sleeping until 1970-01-01T00:00:01Z.",
		},
		"awaiting": {
			calls: append(calls("d"), await), state: logreader.StateAwaiting, saga: true, want: "done,awaiting",
			summary: ` has not ended; it is awaiting a change of order "o" until 1970-01-01T00:00:01Z.`,
		},
		"stuck compensation": {
			calls: calls("dduf"), state: logreader.StateStuck, saga: true, undoing: true, cause: "the shop is closed",
			want: "to be undone,kept,undone,failed",
			summary: " was aborted at step 4: it is empty. Step 3 was undone. Step 1 was not undone yet. " +
				"Step 2 was done and not undone. The saga is stuck until an operator retries it: the shop is closed.",
		},
		"stuck replay": {
			calls: calls("dd"), state: logreader.StateStuck, saga: true, cause: failure.GetMessage(), want: "done,done",
			summary: " has not ended. The saga is stuck until an operator retries it: it is empty.",
		},
	} {
		got := Outcomes(c.calls, c.state, c.saga, c.undoing)
		if strings.Join(got, ",") != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		trace := &adminv1.TransactionTrace{Request: "Buy", Caller: "key:shop", State: c.state, Error: failure, Cause: c.cause}
		for i, s := range c.calls {
			trace.Steps = append(trace.Steps, &adminv1.TracedStep{
				Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCommand(), Access: "write", Outcome: got[i],
				Error: s.GetResult().GetError(), UntilMs: s.GetWait().GetUntilMs(),
			})
		}
		if text := Summary(trace); text != "Buy, requested by key:shop,"+c.summary {
			t.Errorf("%s: %q", name, text)
		}
	}
}

func TestFunctionsAreFoundByShortName(t *testing.T) {
	for name, want := range map[string][]string{
		"mix": {"lab.v1.Lab.Mix"}, "Lab.Mix": {"lab.v1.Lab.Mix"}, "lab.v1.Lab.Gone": {"lab.v1.Lab.Gone"}, "ix": nil,
	} {
		if got, err := types().functionsNamed(name); !slices.Equal(got, want) || (err != nil) != (want == nil) {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
		}
	}
}

func TestEndedScheduledCallShowsItsCauseAndCountsFromItsDueTime(t *testing.T) {
	e := history.Ended{Answer: &rkcyv1.Response{Error: &rkcyv1.Error{Message: "failed"}, StaffMessage: "failed: the cause"}}
	e.ID, _ = txnstate.Derive(nil, "call")
	due := e.ID.Time().Add(5 * time.Minute)
	e.Txn = &rkcyv1.Transaction{Id: e.ID[:], SubmitTimeMs: due.UnixMilli(), EffectiveTimeMs: due.UnixMilli()}
	for after, want := range map[time.Duration]int64{3 * time.Second: 3000, -time.Minute: 0} {
		e.Ended = due.Add(after)
		if a := endedActivity(e); a.GetEndedMs()-a.GetSubmittedMs() != want || a.GetError().GetMessage() != "failed: the cause" {
			t.Errorf("got %v, want %d ms and the cause", a, want)
		}
	}
}

// A scheduled call has no request to be named after.
func TestSummaryShortensFunctionName(t *testing.T) {
	got := Summary(&adminv1.TransactionTrace{Function: "shop.v1.Shop.Expire", State: logreader.StateDelayed})
	if want := "Expire has not ended; it is delayed."; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
