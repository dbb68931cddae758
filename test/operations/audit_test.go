package operations

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// The audit log records the author, reason and outcome of a cancel or retry. The reason is
// optional, but a request whose reason is too long is rejected without effect.
func TestAuditRecordsCancelAndRetry(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	ctx := t.Context()
	first := rpgtest.SubmitDelayed(t, w, time.Now().Add(4*time.Minute)).String()
	second := rpgtest.SubmitDelayed(t, w, time.Now().Add(4*time.Minute)).String()
	rpgtest.AwaitState(t, p, first, adminv1.TransactionStatus_STATE_DELAYED)
	rpgtest.AwaitState(t, p, second, adminv1.TransactionStatus_STATE_DELAYED)
	_, err := p.Txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: first, Reason: strings.Repeat("x", 1001)})
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	if got := rpgtest.State(t, p, first); got != adminv1.TransactionStatus_STATE_DELAYED {
		t.Errorf("state after a rejected cancel is %v", got)
	}
	for id, reason := range map[string]string{first: "wrong amount", second: ""} {
		s, err := p.Txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: id, Reason: reason})
		if err != nil || s.GetState() != adminv1.TransactionStatus_STATE_ABORTED {
			t.Errorf("%v, %v", s, err)
		}
	}
	_, err = p.Txns.RetryTransaction(ctx, &adminv1.RetryTransactionRequest{Id: first, Reason: "once more"})
	rpgtest.WantCode(t, err, codes.FailedPrecondition)

	audit, err := p.Operator(t).ListAudit(ctx, &adminv1.ListAuditRequest{})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, e := range audit.GetEntries() {
		if e.GetAction() == "update" {
			continue
		}
		if e.GetAuthor() == "" || e.GetTimeMs() == 0 {
			t.Errorf("entry lacks author or time: %v", e)
		}
		outcome, _, _ := strings.Cut(strings.Replace(e.GetOutcome(), "failed: ", "failed ", 1), ":")
		got = append(got, strings.Join([]string{e.GetAction(), e.GetSubject(), e.GetReason(), outcome}, "|"))
	}
	want := []string{
		"cancel|transaction " + first + "|wrong amount|it is aborted", "cancel|transaction " + second + "||it is aborted",
		"retry|transaction " + first + "|once more|failed " + errcode.Name(errcode.FailedPrecondition),
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("audit\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
