package inprocess

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// The audit log records the author, reason and outcome of a cancel or retry. The reason is
// optional, but a request whose reason is too long is rejected without effect.
func TestAuditRecordsCancelAndRetry(t *testing.T) {
	t.Parallel()
	w := newScene(t)
	p := w.start(node.AllRoles())
	w.cast(p)
	ctx := t.Context()
	first, second := delayed(t, w, time.Now().Add(4*time.Minute)).String(), delayed(t, w, time.Now().Add(4*time.Minute)).String()
	awaitState(t, p, first, adminv1.TransactionStatus_STATE_DELAYED)
	awaitState(t, p, second, adminv1.TransactionStatus_STATE_DELAYED)
	_, err := p.txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: first, Reason: strings.Repeat("x", 1001)})
	wantCode(t, err, codes.InvalidArgument)
	if got := state(t, p, first); got != adminv1.TransactionStatus_STATE_DELAYED {
		t.Errorf("state after a rejected cancel is %v", got)
	}
	for id, reason := range map[string]string{first: "wrong amount", second: ""} {
		s, err := p.txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: id, Reason: reason})
		if err != nil || s.GetState() != adminv1.TransactionStatus_STATE_ABORTED {
			t.Errorf("%v, %v", s, err)
		}
	}
	_, err = p.txns.RetryTransaction(ctx, &adminv1.RetryTransactionRequest{Id: first, Reason: "once more"})
	wantCode(t, err, codes.FailedPrecondition)

	audit, err := p.operator(t).ListAudit(ctx, &adminv1.ListAuditRequest{})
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
