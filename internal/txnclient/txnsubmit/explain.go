package txnsubmit

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// explain runs a transaction without committing it, and adds its description to e. A saga stops before its first
// step. If the transaction is read-only, explain returns its result. Otherwise it returns
// an error containing all descriptions collected so far, which stops the request.
func (c *Client) explain(ctx context.Context, e *txnctx.Explanation, s txn.Step) (*txn.Result, txn.ID, error) {
	b := newBlockedCall()
	result, outcome := c.await(ctx, b, s, waitMode{rollBack: true})
	t, r := b.txn, b.received()
	if r == nil {
		return nil, b.id, outcome
	}
	calls, err := txnstate.ResponseCalls(t, r)
	if err != nil {
		return nil, b.id, txn.Errorf(errcode.Internal, "%w", err)
	}
	var ending string
	response := &rkcyv1.StepResult{Value: r.GetValue()}
	switch failure := r.GetError(); {
	case failure == nil:
		ending = "succeeds, and changes nothing"
	case failure.GetDetails()[errdetail.Plan] == "":
		ending, response = fmt.Sprintf("fails with %s: %q", errcode.Name(failure.GetCode()), failure.GetMessage()), nil
	case txnstate.IsSaga(t):
		ending, response = "a saga is not run, so the calls that follow the first result are unknown", nil
	default:
		if ending = "would commit; it was rolled back"; len(r.GetCalls()) == 0 && len(calls) == 1 {
			calls[0].Result.Error = nil
		}
	}
	e.Lock()
	defer e.Unlock()
	e.Plans = append(e.Plans, c.describe(t, calls, response)+ending+"\n")
	if writes(t) {
		return nil, b.id, plansError(e)
	}
	return result, b.id, outcome
}

// DryRun is like Run for a transaction function, but rolls the transaction back instead of committing it.
func (c *Client) DryRun(ctx context.Context, s txn.Step) (*txn.Result, error) {
	b := newBlockedCall()
	result, err := c.await(ctx, b, s, waitMode{rollBack: true})
	if r := b.received(); r.GetError().GetDetails()[errdetail.Plan] != "" { // it would have committed
		return new(txnstate.CommittedOf(r).Result), nil
	}
	return result, err
}

// plansError returns an error that carries the plans in e. The caller holds e's lock.
func plansError(e *txnctx.Explanation) error {
	return txn.Errorf(errcode.Aborted, "%s", strings.Join(e.Plans, "then, using that result:\n")).With(errdetail.Plan, "explained")
}

// ExplainedBy returns the error to send for a request that ended with err. If ctx comes from
// txnctx.WithExplanation and the request ran transactions, the error carries their plans. Otherwise it is
// err.
func ExplainedBy(ctx context.Context, err error) error {
	e := txnctx.ExplanationOf(ctx)
	if e == nil {
		return err
	}
	e.Lock()
	defer e.Unlock()
	rejection, ok := errors.AsType[*txn.Error](err)
	unexpected := err != nil && !ok // no plan explains an error that is not a rejection
	alreadyExplained := ok && rejection.Details[errdetail.Plan] != ""
	if len(e.Plans) == 0 || unexpected || alreadyExplained {
		return err
	}
	if ok {
		e.Plans = append(e.Plans, fmt.Sprintf("the request is rejected: %q\n", rejection.Message))
	}
	return plansError(e)
}

// describe returns a human-readable description of a transaction and its calls. response is the response of
// its function, or nil.
func (c *Client) describe(t *rkcyv1.Transaction, calls []*rkcyv1.Step, response *rkcyv1.StepResult) string {
	var b strings.Builder
	switch name := t.GetCall().GetFunction(); {
	case txnstate.IsSaga(t):
		fmt.Fprintf(&b, "saga %s\n", name)
	case name != "":
		fmt.Fprintf(&b, "transaction %s\n", name)
	default:
		b.WriteString("transaction of one command\n")
	}
	if call := proto.CloneOf(t.GetCall()); call.GetFunction() != "" && c.cfg.Describe != nil {
		call.Result = response
		c.describeValues(&b, "", "request", "response", call)
	}
	for i, s := range calls {
		fmt.Fprintf(&b, "%d. %s", i+1, txnstate.Describe(s))
		if topic, partition, err := c.cfg.Router.Route(s.GetConcern(), s.GetKey()); err == nil {
			fmt.Fprintf(&b, " at %s[%d]", topic, partition)
		}
		fmt.Fprintf(&b, ": %s\n", strings.Join(notes(s), "; "))
		c.describeValues(&b, "   ", "payload", "result", s)
	}
	return b.String()
}

// maxValueBytes is the length at which an explanation truncates a payload or a result.
const maxValueBytes = 300

// describeValues writes a line each for the payload and for the result or error of a step. in and
// out are the labels of the payload and the result.
func (c *Client) describeValues(b *strings.Builder, indent, in, out string, s *rkcyv1.Step) {
	if c.cfg.Describe == nil || s.GetCommand()+s.GetFunction() == "" {
		return
	}
	payload, result := c.cfg.Describe(s)
	for _, line := range [][2]string{{in, payload}, {out, result}, {"error", s.GetResult().GetError().GetMessage()}} {
		if value := line[1]; len(value) > maxValueBytes {
			fmt.Fprintf(b, "%s%s: %s…\n", indent, line[0], strings.ToValidUTF8(value[:maxValueBytes], ""))
		} else if value != "" && value != "{}" {
			fmt.Fprintf(b, "%s%s: %s\n", indent, line[0], value)
		}
	}
}

// notes describes what a step does.
func notes(s *rkcyv1.Step) []string {
	out := []string{"writes"}
	switch {
	case s.GetWait() != nil:
		out[0] = fmt.Sprint("waits for up to ", time.Duration(s.GetWait().GetDurationMs())*time.Millisecond)
	case s.GetExternal():
		out[0] = "makes an external call"
	case s.GetAccess() == rkcyv1.Access_ACCESS_READ:
		out[0] = "reads"
	}
	if s.GetOwner() != "" {
		out = append(out, "added for "+strconv.Quote(s.GetOwner()))
	}
	if s.GetPrecondition() != nil {
		out = append(out, "requires "+txnstate.DescribePrecondition(s.GetPrecondition()))
	}
	if s.GetCompensation() != "" {
		out = append(out, "undone by "+s.GetCompensation())
	}
	if failure := s.GetResult().GetError(); failure != nil {
		out = append(out, "fails with "+errcode.Name(failure.GetCode()))
	}
	return out
}
