package cli

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestWaitFailsUnlessTransactionHasEnded(t *testing.T) {
	for state, want := range map[adminv1.TransactionStatus_State]errcode.Code{
		adminv1.TransactionStatus_STATE_COMMITTED: 0,
		adminv1.TransactionStatus_STATE_ABORTED:   0,
		adminv1.TransactionStatus_STATE_STUCK:     0,
		adminv1.TransactionStatus_STATE_UNKNOWN:   errcode.NotFound,
		adminv1.TransactionStatus_STATE_RUNNING:   errcode.DeadlineExceeded,
		adminv1.TransactionStatus_STATE_DELAYED:   errcode.DeadlineExceeded,
		adminv1.TransactionStatus_STATE_SLEEPING:  errcode.DeadlineExceeded,
		adminv1.TransactionStatus_STATE_AWAITING:  errcode.DeadlineExceeded,
	} {
		if err := unfinishedTransaction(&adminv1.TransactionStatus{Id: exampleID, State: state}); txn.CodeOf(err) != want {
			t.Errorf("%v: got %v, want %v", state, err, want)
		}
	}
}
