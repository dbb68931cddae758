package cli

import (
	"cmp"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func updateFailure(out proto.Message) error {
	u, _ := out.(*adminv1.UpdatePlatformResponse)
	if len(u.GetMissing()) == 0 {
		return problems(len(u.GetCheck().GetConflicts()) + len(u.GetCheck().GetViolations()))
	}
	return txn.Errorf(errcode.Unavailable,
		"version %d is published, but %s did not acknowledge it in time; check or stop the listed processes",
		u.GetVersion(), plural(len(u.GetMissing()), "member"))
}

// unknownTransaction returns a NotFound error if the response shows that the transaction is
// unknown.
func unknownTransaction(out proto.Message) error {
	id := ""
	switch t := out.(type) {
	case *adminv1.TransactionTrace:
		if len(t.GetRecords()) == 0 && t.GetState() == logreader.StateUnknown {
			id = t.GetTxnId()
		}
	case *adminv1.TransactionStatus:
		if t.GetState() == adminv1.TransactionStatus_STATE_UNKNOWN {
			id = t.GetId()
		}
	}
	if id == "" {
		return nil
	}
	return txn.Errorf(errcode.NotFound, "transaction %s not found (it may have expired, or have only read)", id)
}

// unfinishedTransaction is like unknownTransaction, but also returns an error if a wait has timed out.
func unfinishedTransaction(out proto.Message) error {
	switch t, _ := out.(*adminv1.TransactionStatus); t.GetState() {
	case adminv1.TransactionStatus_STATE_RUNNING, adminv1.TransactionStatus_STATE_DELAYED,
		adminv1.TransactionStatus_STATE_SLEEPING, adminv1.TransactionStatus_STATE_AWAITING:
		return txn.Errorf(errcode.DeadlineExceeded,
			`transaction %s has not ended yet; run "txn show --wait" with a longer --timeout to get its outcome`, t.GetId())
	default:
		return unknownTransaction(out)
	}
}

// stuckTransaction is like unknownTransaction, but also returns an error for a stuck saga.
func stuckTransaction(out proto.Message) error {
	if t, _ := out.(*adminv1.TransactionStatus); t.GetState() == adminv1.TransactionStatus_STATE_STUCK {
		return txn.Errorf(errcode.FailedPrecondition,
			`saga %s is stuck: it keeps failing, has a step that cannot be undone, or no processor has handled the request yet; `+
				`follow it with "txn show --status", and continue it with "txn retry" or abandon it with "txn cancel --force"`, t.GetId())
	}
	return unknownTransaction(out)
}

// cancelFailure returns an error unless the transaction has committed or aborted.
func cancelFailure(out proto.Message) error {
	return cmp.Or(unfinishedTransaction(out), stuckTransaction(out))
}

func statusFailure(out proto.Message) error {
	s, _ := out.(*adminv1.PlatformStatus)
	return problems(len(health.Failures(s.GetProblems())))
}

// problems returns an error saying that a check found n problems, or nil if n is 0.
func problems(n int) error {
	switch n {
	case 0:
		return nil
	case 1:
		return &edgecmd.ExitError{Code: edgecmd.ExitOther, Err: errors.New("there is 1 problem")}
	}
	return &edgecmd.ExitError{Code: edgecmd.ExitOther, Err: fmt.Errorf("there are %d problems", n)}
}
