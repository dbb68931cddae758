package admin

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Values of TracedStep.outcome. A step that waits has the state of its saga instead.
const (
	stepDone          = "done"
	stepFailed        = "failed"
	stepNotRun        = "not run"
	stepWithoutEffect = "without effect"
	stepInterrupted   = "interrupted"
	stepUndone        = "undone"
	stepToBeUndone    = "to be undone"
	stepKept          = "kept"
)

// Outcomes returns the outcome of each call of a transaction in the given state. undoing is true if the transaction is
// a saga that has failed, and is running its compensations or is stuck in one.
func Outcomes(calls []*rkcyv1.Step, state string, saga, undoing bool) []string {
	out := make([]string, len(calls))
	failed := undoing || state == logreader.StateAborted
	waits := state == logreader.StateSleeping || state == logreader.StateAwaiting
	for i, s := range calls {
		switch r, began := s.GetResult(), s.GetWait().GetUntilMs() != 0; {
		case waits && began && i == len(calls)-1:
			out[i] = state
		case r == nil && failed:
			out[i] = choose(began, stepInterrupted, stepNotRun)
		case r == nil:
		case r.GetUndone():
			out[i] = stepUndone
		case r.GetError() != nil && (!r.GetUncertain() || !failed):
			out[i] = stepFailed
		case !saga && failed:
			out[i] = stepWithoutEffect
		case !saga && state != logreader.StateCommitted: // the result is provisional
		case !failed, began, s.GetAccess() == rkcyv1.Access_ACCESS_READ && s.GetCompensation() == "":
			out[i] = stepDone
		default:
			out[i] = choose(s.GetCompensation() == "", stepKept, stepToBeUndone)
		}
	}
	return out
}

// Summary describes a transaction in a few sentences: the request, the caller, the outcome and its
// cause.
func Summary(t *adminv1.TransactionTrace) string {
	what := cmp.Or(t.GetRequest(), shortName(t.GetFunction()))
	if what == "" && len(t.GetSteps()) > 0 {
		what = t.GetSteps()[0].GetCommand()
	}
	if what == "" {
		return ""
	}
	if t.GetCaller() != "" {
		what += ", requested by " + t.GetCaller() + ","
	}
	switch t.GetState() {
	case logreader.StateCommitted:
		if original := t.GetOriginalTxnId(); original != "" {
			return what + " repeated the idempotency key of transaction " + original + " and had no effect of its own."
		}
		return what + " took effect on " + count(countWritten(t), "instance") + "."
	case logreader.StateUnknown:
		return what + ": the outcome is not known. It has expired, or the transaction is in transit."
	case logreader.StateAborted:
		return what + describeFailure(t)
	case logreader.StateStuck:
		text := what + " has not ended."
		if t.GetError() != nil && t.GetError().GetMessage() != t.GetCause() { // otherwise the saga is not being undone
			text = what + describeFailure(t)
		}
		return text + " The saga is stuck until an operator retries it: " + t.GetCause() + "."
	}
	text := what + " has not ended; it is " + t.GetState()
	for _, s := range t.GetSteps() {
		switch until := timeText(s.GetUntilMs()); s.GetOutcome() {
		case logreader.StateSleeping:
			text += " until " + until
		case logreader.StateAwaiting:
			text += " a change of " + s.GetConcern() + " " + strconv.Quote(s.GetKey()) + " until " + until
		}
	}
	if t.GetCause() != "" {
		text += ". Its last try failed: " + t.GetCause()
	}
	return text + "."
}

// countWritten returns the number of instances on which a call that writes has succeeded.
func countWritten(t *adminv1.TransactionTrace) int {
	written := map[instance]bool{}
	for _, step := range t.GetSteps() {
		for _, s := range append([]*adminv1.TracedStep{step}, step.GetCalls()...) {
			if s.GetAccess() == "write" && s.GetCommand() != "" && step.GetError() == nil && s.GetError() == nil {
				written[instance{s.GetConcern(), s.GetKey()}] = true
			}
		}
	}
	return len(written)
}

// describeFailure returns the part of a summary that says why a transaction has failed, and what was undone.
func describeFailure(t *adminv1.TransactionTrace) string {
	text := " was aborted"
	// The function may have handled the errors of other steps.
	if i := slices.IndexFunc(t.GetSteps(), func(s *adminv1.TracedStep) bool {
		return s.GetError() != nil && strings.Contains(t.GetError().GetMessage(), s.GetError().GetMessage())
	}); i >= 0 {
		text += " at step " + strconv.Itoa(i+1)
	}
	text += ": " + strings.TrimSuffix(t.GetError().GetMessage(), ".") + "."
	for _, o := range []struct{ outcome, text string }{
		{stepUndone, "undone"}, {stepToBeUndone, "not undone yet"}, {stepKept, "done and not undone"},
	} {
		var steps []string
		for i, s := range t.GetSteps() {
			if s.GetOutcome() == o.outcome {
				steps = append(steps, strconv.Itoa(i+1))
			}
		}
		if len(steps) > 0 {
			text += choose(len(steps) == 1, " Step ", " Steps ") + strings.Join(steps, ", ") +
				choose(len(steps) == 1, " was ", " were ") + o.text + "."
		}
	}
	return text
}

func timeText(unixMs int64) string { return time.UnixMilli(unixMs).UTC().Format(time.RFC3339) }
