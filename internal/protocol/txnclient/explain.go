package txnclient

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// explain adds the plan of a transaction to e. If the transaction is read-only, explain returns nil
// and the transaction should run. Otherwise it returns an error containing all plans collected so
// far, which stops the request.
func explain(e *txnctx.Explanation, b *txn.Builder, router txnplan.Router) error {
	once := *b // a builder is single-use, and b may still have to run
	once.Router = router
	t, err := once.Build(txn.NewID(), time.Now(), time.Now().Add(time.Minute), nil)
	if err != nil {
		return err
	}
	text, err := Explain(t, router)
	if err != nil {
		return err
	}
	e.Lock()
	defer e.Unlock()
	e.Plans = append(e.Plans, text)
	if b.ReadOnly() {
		return nil
	}
	return plansError(e)
}

// plansError returns an error that carries the plans in e. The caller holds e's lock.
func plansError(e *txnctx.Explanation) error {
	return txn.Errorf(errcode.Aborted, "%s", strings.Join(e.Plans, "then, using that result:\n")).With(errdetail.Plan, "explained")
}

// ExplainedBy returns the error to send for a request that ended with err. If ctx comes from
// txn.WithExplain and the request ran transactions, the error carries their plans. Otherwise it is
// err.
func ExplainedBy(ctx context.Context, err error) error {
	e := txnctx.ExplanationOf(ctx)
	if e == nil {
		return err
	}
	e.Lock()
	defer e.Unlock()
	rejection, ok := errors.AsType[*txn.Error](err)
	if len(e.Plans) == 0 || err != nil && !ok || ok && rejection.Details[errdetail.Plan] != "" {
		return err
	}
	if ok {
		e.Plans = append(e.Plans, fmt.Sprintf("the request is rejected: %q\n", rejection.Message))
	}
	return plansError(e)
}

// Explain returns a human-readable description of how t will run, visit by visit.
func Explain(t *rkcyv1.Transaction, router txnplan.Router) (string, error) {
	var b strings.Builder
	n := len(t.GetVisits())
	mode := "isolated"
	if txnplan.IsSaga(t) {
		mode = "saga"
	}
	fmt.Fprintf(&b, "%s transaction, %s in %s\n", mode, count(len(t.GetSteps()), "step"), count(n, "visit"))
	for i, p := range t.GetVisits() {
		v := &rkcyv1.Visit{Txn: t, Visit: uint32(i)} //nolint:gosec // the value is at most MaxSteps
		concern, key := protocol.Instance(v)
		topic, partition, err := router.Route(concern, key)
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&b, "%d. %s %q at %s[%d]: %s\n", i+1, concern, key, topic, partition, visitEffect(v))
		for _, s := range p.GetSteps() {
			step := t.GetSteps()[s]
			fmt.Fprintf(&b, "   step %d %s%s\n", s, step.GetCommand(), stepNotes(step))
		}
	}
	return b.String(), nil
}

func count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

func visitEffect(v *rkcyv1.Visit) string {
	reads := true
	for _, i := range protocol.StepsOf(v) {
		reads = reads && v.GetTxn().GetSteps()[i].GetAccess() == rkcyv1.Access_ACCESS_READ
	}
	switch {
	case v.GetTxn().GetSteps()[protocol.StepsOf(v)[0]].GetExternal():
		return "makes an external call, takes no lock"
	case len(v.GetTxn().GetVisits()) == 1 && reads:
		return "reads the committed value, takes no lock"
	case len(v.GetTxn().GetVisits()) == 1:
		return "commits immediately, takes no lock"
	case txnplan.IsSaga(v.GetTxn()):
		return "commits immediately, visible to other transactions"
	case protocol.IsLast(v):
		return "the commit point: response and commit markers are written together"
	case reads:
		return "takes a shared lock"
	default:
		return "prepares under an exclusive lock"
	}
}

func stepNotes(s *rkcyv1.Step) string {
	var notes []string
	for _, in := range s.GetInputs() {
		notes = append(notes, fmt.Sprintf("%s from step %d", pathOr(in.GetToPath(), "payload"), in.GetFromStep()))
	}
	for _, c := range s.GetSkipWhen() {
		notes = append(notes, fmt.Sprintf("skipped when %s of step %d is %s %s", c.GetFromPath(), c.GetFromStep(),
			strings.ToLower(strings.TrimPrefix(c.GetOperator().String(), "OPERATOR_")), strings.Trim(strconv.Quote(c.GetValue()), `"`)))
	}
	if s.GetPrecondition() != nil {
		notes = append(notes, "requires "+protocol.DescribePrecondition(s.GetPrecondition()))
	}
	if s.GetCompensation() != "" {
		notes = append(notes, "undone by "+s.GetCompensation())
	}
	if len(notes) == 0 {
		return ""
	}
	return " (" + strings.Join(notes, "; ") + ")"
}

func pathOr(path, what string) string {
	if path == "" {
		return what
	}
	return path
}
