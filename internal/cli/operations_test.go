package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestTransactionCommandsFailByState(t *testing.T) {
	const late, stuck = errcode.DeadlineExceeded, errcode.FailedPrecondition
	commands := [...]string{"txn show ID wait", "txn cancel ID", "txn retry ID"}
	all := operations()
	for state, want := range map[adminv1.TransactionStatus_State][len(commands)]errcode.Code{
		adminv1.TransactionStatus_STATE_COMMITTED: {0, 0, 0},
		adminv1.TransactionStatus_STATE_ABORTED:   {0, 0, 0},
		adminv1.TransactionStatus_STATE_STUCK:     {0, stuck, stuck},
		adminv1.TransactionStatus_STATE_UNKNOWN:   {errcode.NotFound, errcode.NotFound, errcode.NotFound},
		adminv1.TransactionStatus_STATE_RUNNING:   {late, late, 0},
		adminv1.TransactionStatus_STATE_DELAYED:   {late, late, 0},
		adminv1.TransactionStatus_STATE_SLEEPING:  {late, late, 0},
		adminv1.TransactionStatus_STATE_AWAITING:  {late, late, 0},
	} {
		for i, use := range commands {
			op := all[slices.IndexFunc(all, func(o operation) bool { return strings.TrimSpace(o.use+" "+o.mode) == use })]
			if err := op.failure(&adminv1.TransactionStatus{Id: exampleID, State: state}); txn.CodeOf(err) != want[i] {
				t.Errorf("%s in %v: got %v, want %v", use, state, err, want[i])
			}
		}
	}
}

func TestPrintActivityMarksRepeat(t *testing.T) {
	var out strings.Builder
	printActivity(&out, &adminv1.Activity{State: "committed", Request: "Trade", OriginalTxnId: exampleID})
	if want := "Trade (repeat of " + exampleID + ")\n"; !strings.HasSuffix(out.String(), want) {
		t.Errorf("got %q, want the suffix %q", out.String(), want)
	}
}
