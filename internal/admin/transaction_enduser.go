package admin

import (
	"github.com/rocketcycle/rocketcycle/internal/access"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// submittedBy reports whether the end user c is known to have submitted t. That is not known while t is in transit or
// only holds locks, which name no caller.
func submittedBy(c txn.Caller, t *txnlog.Transaction) bool {
	for _, w := range t.Waits {
		if access.SeesTransaction(c, w.Record.GetSuspendedVisit().GetVisit().GetTxn()) {
			return true
		}
	}
	return access.SeesResponse(c, t.Outcome.Response)
}

// endUserStatus returns the status that the end user c gets for t. Another user's transaction looks like one that does
// not exist.
func (s *TransactionService) endUserStatus(c txn.Caller, id txn.ID, t *txnlog.Transaction) *adminv1.TransactionStatus {
	out, response := &adminv1.TransactionStatus{Id: id.String(), State: adminv1.TransactionStatus_STATE_UNKNOWN}, t.Outcome.Response
	if !submittedBy(c, t) {
		return out
	}
	out.State, out.OriginalTxnId = statusState(t.State()), originalOf(response)
	switch out.GetState() {
	case adminv1.TransactionStatus_STATE_COMMITTED:
		value := txnlog.Typed(s.Platform.Types.ResultName(txnlog.CallOf(response)), response.GetValue())
		out.Response = txnlog.EndUserValue(s.Rules, c, response, value)
	case adminv1.TransactionStatus_STATE_ABORTED, adminv1.TransactionStatus_STATE_STUCK:
		out.Error = txnlog.EndUserError(response)
	default:
	}
	return out
}
