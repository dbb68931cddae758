package admin

import (
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Outcomes reports the outcome of each step, and Summary describes the whole transaction.
func TestStepOutcomesAndSummary(t *testing.T) {
	steps := []*rkcyv1.Step{
		{Concern: "order", Key: "1", Command: "Place", Compensation: "Withdraw"}, {Concern: "mail", Key: "2", Command: "Send"},
		{Concern: "stock", Key: "3", Command: "Take", Compensation: "Return"}, {Concern: "purse", Key: "4", Command: "Pay", Compensation: "Refund"}, {Concern: "log", Key: "5", Command: "Add"},
	}
	visits := make([]*rkcyv1.VisitPlan, len(steps))
	for i := range visits {
		visits[i] = &rkcyv1.VisitPlan{Steps: []uint32{uint32(i)}} //nolint:gosec // the count is too small to overflow
	}
	at := map[string]string{errdetail.Concern: "purse", errdetail.Key: "4", errdetail.Command: "Pay", errdetail.Step: "4"}
	with := func(more ...string) map[string]string {
		out := map[string]string{errdetail.Kept: "2"}
		for k, v := range at {
			out[k] = v
		}
		for i := 0; i < len(more); i += 2 {
			out[more[i]] = more[i+1]
		}
		return out
	}
	for name, c := range map[string]struct {
		mode    rkcyv1.Mode
		state   string
		details map[string]string
		want    []string
		summary string
	}{
		"committed": {rkcyv1.Mode_MODE_ISOLATED, txnlog.StateCommitted, nil, []string{"done", "done", "done", "done", "skipped"}, "Buy, requested by key:shop, took effect on 5 instances."},
		"refused": {
			rkcyv1.Mode_MODE_ISOLATED, txnlog.StateAborted, at, []string{"without effect", "without effect", "without effect", "failed", "not run"},
			"Buy, requested by key:shop, was aborted at step 4: it is empty.",
		},
		"too late": {rkcyv1.Mode_MODE_ISOLATED, txnlog.StateAborted, nil, []string{"without effect", "without effect", "without effect", "without effect", "without effect"}, "Buy, requested by key:shop, was aborted: it is empty."},
		"saga": {
			rkcyv1.Mode_MODE_SAGA, txnlog.StateAborted, with(errdetail.Saga, errdetail.SagaCompensated), []string{"undone", "kept", "undone", "failed", "not run"},
			"Buy, requested by key:shop, was aborted at step 4: it is empty. Steps 1, 3 were undone. Step 2 was done and not undone.",
		},
		"saga that was too late": {
			rkcyv1.Mode_MODE_SAGA, txnlog.StateAborted, map[string]string{errdetail.Step: "2"}, []string{"undone", "not run", "not run", "not run", "not run"},
			"Buy, requested by key:shop, was aborted: it is empty. Step 1 was undone.",
		},
		"stuck saga": {
			rkcyv1.Mode_MODE_SAGA, txnlog.StateStuck, with(errdetail.CompensationError, "the shop is closed"), []string{"to be undone", "kept", "to be undone", "failed", "not run"}, "The saga is stuck until an operator retries it: the shop is closed.",
		},
		"running": {rkcyv1.Mode_MODE_ISOLATED, txnlog.StateRunning, nil, make([]string, 5), "Buy, requested by key:shop, has not ended; it is running."},
	} {
		t.Run(name, func(t *testing.T) {
			own := &rkcyv1.Transaction{Mode: c.mode, Steps: steps, Visits: visits}
			failure := &rkcyv1.Error{Message: "it is empty", Details: c.details}
			got := Outcomes(own, c.state, failure, []*rkcyv1.StepResult{{}, {}, {}, {}, {Skipped: true}})
			if !slices.Equal(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
			trace := &adminv1.TransactionTrace{Request: "Buy", Caller: "key:shop", State: c.state, Error: failure}
			for i, s := range steps {
				trace.Steps = append(trace.Steps, &adminv1.TracedStep{Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCommand(), Access: "write", Outcome: got[i]})
			}
			if text := Summary(trace); !strings.HasSuffix(text, c.summary) {
				t.Errorf("%q", text)
			}
		})
	}
}
